package node

import (
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/requests"
)

// requestCollector exports the requests of clients at each port. It includes no key names,
// because metrics can be read without a password.
type requestCollector struct {
	node                  *Node
	seconds, errors, slow *prometheus.Desc
}

func newRequestCollector(n *Node) *requestCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("flotilla_client_"+name, help, append([]string{"protocol"}, labels...), nil)
	}
	return &requestCollector{n,
		desc("request_seconds", "Time from the arrival of a client's request to the complete answer, without what a client wanted to wait, as in BLPOP.", "kind"),
		desc("request_errors_total", "Clients' requests that were answered with an error: because of what they asked (cause=\"request\"), or because the cluster could not carry them out (cause=\"cluster\").", "kind", "cause"),
		desc("slow_requests_total", "Clients' requests that took 10 ms or longer; see flotilla slow."),
	}
}

// Describe implements prometheus.Collector.
func (c *requestCollector) Describe(to chan<- *prometheus.Desc) {
	to <- c.seconds
	to <- c.errors
	to <- c.slow
}

// Collect implements prometheus.Collector.
func (c *requestCollector) Collect(to chan<- prometheus.Metric) {
	if c.node.host.Load() == nil {
		return
	}
	d := &c.node.servers
	c.port(to, "redis", d.resp.Requests(), d.resp.Stats().Slow)
	c.port(to, "grpc", d.calls.counts(), d.calls.slowN.Load())
}

func (c *requestCollector) port(to chan<- prometheus.Metric, port string, counts requests.Counts, slow uint64) {
	bounds := latencyBuckets()
	for kind, n := range counts {
		name, upTo, sum := requests.Kind(kind).String(), make(map[float64]uint64, len(bounds)), uint64(0)
		for i, bound := range bounds {
			sum += n.Latencies[i]
			upTo[bound] = sum
		}
		to <- prometheus.MustNewConstHistogram(c.seconds, n.All(), n.Time.Seconds(), upTo, port, name)
		to <- prometheus.MustNewConstMetric(c.errors, prometheus.CounterValue, float64(n.Wrong), port, name, "request")
		to <- prometheus.MustNewConstMetric(c.errors, prometheus.CounterValue, float64(n.Failed), port, name, "cluster")
	}
	to <- prometheus.MustNewConstMetric(c.slow, prometheus.CounterValue, float64(slow), port)
}

// slowRequests returns the last slow requests at both ports.
func (n *Node) slowRequests() []*flotillav1.SlowRequest {
	all := n.servers.resp.SlowRequests()
	slow, _ := n.servers.calls.slow.Items()
	for _, r := range slow {
		all = append(all, proto.CloneOf(r))
	}
	id, _ := n.ctrl.Identity()
	m := n.ctrl.Maps().Current()
	for _, r := range all {
		r.NodeId = uint64(id.Node)
		if m != nil && r.Shard != nil && r.GetShard() < uint64(len(m.Shards)) && r.Group == 0 {
			r.Group = uint64(m.Shards[r.GetShard()].Group)
		}
	}
	return all
}

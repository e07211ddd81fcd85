package node

import (
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/requests"
	"github.com/flotilla-kv/flotilla/resp"
)

// requestCollector exports the requests of clients at each port. It includes no key names,
// because metrics can be read without a password.
type requestCollector struct {
	node                   *Node
	seconds, errors, slow  *prometheus.Desc
	keyCommands, forwarded *prometheus.Desc
}

func newRequestCollector(n *Node) *requestCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("flotilla_client_"+name, help, append([]string{"protocol"}, labels...), nil)
	}
	return &requestCollector{n,
		desc("request_seconds", "Time from the arrival of a client's request to the complete answer, without what a client wanted to wait, as in BLPOP.", "kind"),
		desc("request_errors_total", "Clients' requests that were answered with an error: because of what they asked (cause=\"request\"), or because the cluster could not carry them out (cause=\"cluster\").", "kind", "cause"),
		desc("slow_requests_total", "Clients' requests that took 10 ms or longer; see flotilla slow."),
		prometheus.NewDesc("flotilla_redis_key_commands_total",
			`Redis commands on keys, at the Redis port (port="redis") or the finder port (port="finder"). A transaction counts once.`, []string{"port"}, nil),
		prometheus.NewDesc("flotilla_redis_forwarded_commands_total",
			"Redis commands with a key whose group this node did not lead, so that they needed another node.", []string{"port"}, nil),
	}
}

// Describe implements prometheus.Collector.
func (c *requestCollector) Describe(descs chan<- *prometheus.Desc) {
	descs <- c.seconds
	descs <- c.errors
	descs <- c.slow
	descs <- c.keyCommands
	descs <- c.forwarded
}

// Collect implements prometheus.Collector.
func (c *requestCollector) Collect(metrics chan<- prometheus.Metric) {
	if c.node.host.Load() == nil {
		return
	}
	servers := &c.node.servers
	c.collectPort(metrics, "redis", servers.resp.Requests(), servers.resp.Stats().Slow)
	c.collectPort(metrics, "grpc", servers.calls.counts(), servers.calls.slowCount.Load())
	redis, finder := servers.resp.Forwarding()
	c.collectForwarding(metrics, "redis", redis)
	c.collectForwarding(metrics, "finder", finder)
}

func (c *requestCollector) collectForwarding(metrics chan<- prometheus.Metric, port string, counts resp.Forwarding) {
	metrics <- prometheus.MustNewConstMetric(c.keyCommands, prometheus.CounterValue, float64(counts.Commands), port)
	metrics <- prometheus.MustNewConstMetric(c.forwarded, prometheus.CounterValue, float64(counts.Forwarded), port)
}

func (c *requestCollector) collectPort(metrics chan<- prometheus.Metric, port string, counts requests.Counts, slow uint64) {
	bounds := latencyBuckets()
	for kind, count := range counts {
		name, buckets, sum := requests.Kind(kind).String(), make(map[float64]uint64, len(bounds)), uint64(0)
		for i, bound := range bounds {
			sum += count.Latencies[i]
			buckets[bound] = sum
		}
		metrics <- prometheus.MustNewConstHistogram(c.seconds, count.All(), count.Time.Seconds(), buckets, port, name)
		metrics <- prometheus.MustNewConstMetric(c.errors, prometheus.CounterValue, float64(count.Wrong), port, name, "request")
		metrics <- prometheus.MustNewConstMetric(c.errors, prometheus.CounterValue, float64(count.Failed), port, name, "cluster")
	}
	metrics <- prometheus.MustNewConstMetric(c.slow, prometheus.CounterValue, float64(slow), port)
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

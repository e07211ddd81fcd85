package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/redis/resp"
)

// requestCollector exports the requests of clients at each port. It includes no key names,
// because metrics can be read without a password.
type requestCollector struct {
	redis                  *resp.Server
	grpc                   *GRPCCalls
	hasHost                func() bool
	seconds, errors, slow  *prometheus.Desc
	keyCommands, forwarded *prometheus.Desc
}

// ExportRequests exports the requests at the Redis port and the gRPC port, once the node has a host.
func (m *Metrics) ExportRequests(redis *resp.Server, grpc *GRPCCalls, hasHost func() bool) {
	m.registry.MustRegister(newRequestCollector(redis, grpc, hasHost))
}

func newRequestCollector(redis *resp.Server, grpc *GRPCCalls, hasHost func() bool) *requestCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("flotilla_client_"+name, help, append([]string{"protocol"}, labels...), nil)
	}
	return &requestCollector{redis, grpc, hasHost,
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
	if !c.hasHost() {
		return
	}
	c.collectPort(metrics, "redis", c.redis.Requests(), c.redis.Stats().Slow)
	c.collectPort(metrics, "grpc", c.grpc.Counts(), c.grpc.slowCount.Load())
	redis, finder := c.redis.Forwarding()
	c.collectForwarding(metrics, "redis", redis)
	c.collectForwarding(metrics, "finder", finder)
}

func (c *requestCollector) collectForwarding(metrics chan<- prometheus.Metric, port string, counts resp.Forwarding) {
	metrics <- prometheus.MustNewConstMetric(c.keyCommands, prometheus.CounterValue, float64(counts.Commands), port)
	metrics <- prometheus.MustNewConstMetric(c.forwarded, prometheus.CounterValue, float64(counts.Forwarded), port)
}

func (c *requestCollector) collectPort(metrics chan<- prometheus.Metric, port string, counts requeststats.Counts, slow uint64) {
	bounds := latencyBuckets()
	for kind, count := range counts {
		name, buckets, sum := requeststats.Kind(kind).String(), make(map[float64]uint64, len(bounds)), uint64(0)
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

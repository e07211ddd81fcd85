package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/sockets"
)

// memoryCollector exports the state of the admit.Gate that limits the memory of requests.
type memoryCollector struct {
	gate    *admit.Gate
	sockets *sockets.Pool
}

// Describe implements prometheus.Collector.
func (c memoryCollector) Describe(descs chan<- *prometheus.Desc) {
	prometheus.DescribeByCollect(c, descs)
}

// Collect implements prometheus.Collector.
func (c memoryCollector) Collect(metrics chan<- prometheus.Metric) {
	export := func(kind prometheus.ValueType, name string, value float64, help string) {
		metrics <- prometheus.MustNewConstMetric(prometheus.NewDesc("flotilla_"+name, help, nil, nil), kind, value)
	}
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	s := c.gate.Stats()
	export(gauge, "memory_limit_bytes", float64(s.Limit), "The memory that the node stays within; see start --memory.")
	export(gauge, "memory_free_bytes", float64(s.Free), "The memory that large requests can get without waiting.")
	export(gauge, "memory_reserved_bytes", float64(s.Standing), "The memory for connections, watches and subscriptions. It cannot exceed a quarter of the limit.")
	export(gauge, "memory_sockets_bytes", float64(c.sockets.Measure()), "The memory that the kernel holds for incoming connections: unread requests and unsent replies. Only Linux reports it.")
	export(gauge, "memory_waiters", float64(s.MemoryWaiters), "Requests that wait for memory.")
	export(gauge, "processor_waiters", float64(s.ProcessorWaiters), "Long reads that wait for a processor.")
	export(counter, "admission_refusals_total", float64(s.Refusals), "Requests, connections and watches that were refused, or gave up waiting, for lack of memory or processors.")
	export(counter, "admission_evictions_total", float64(s.Evictions), "Clients that were disconnected or refused because they stalled while others waited for their memory.")
}

// ExportMemory exports the use of the node's memory.
func (m *Metrics) ExportMemory(gate *admit.Gate, sockets *sockets.Pool) {
	m.registry.MustRegister(memoryCollector{gate, sockets})
}

package metrics

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/raft"
)

// clockCollector exports by how much each node's clock is ahead of the median.
type clockCollector struct {
	offsets func() map[raft.NodeID]time.Duration
	desc    *prometheus.Desc
}

// ExportClocks exports the offset of each node's clock.
func (m *Metrics) ExportClocks(offsets func() map[raft.NodeID]time.Duration) {
	m.registry.MustRegister(&clockCollector{offsets, prometheus.NewDesc("flotilla_clock_offset_seconds",
		"How far a node's clock is ahead of the median of the nodes that are up, as seen by this node.", []string{"node"}, nil)})
}

// Describe implements prometheus.Collector.
func (c *clockCollector) Describe(descs chan<- *prometheus.Desc) { descs <- c.desc }

// Collect implements prometheus.Collector.
func (c *clockCollector) Collect(metrics chan<- prometheus.Metric) {
	for node, offset := range c.offsets() {
		metrics <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, offset.Seconds(), strconv.FormatUint(uint64(node), 10))
	}
}

package metrics

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/raft"
)

// txnCollector exports the groups that have kept a transaction waiting for more than a second. Usually
// there are none.
type txnCollector struct {
	longestWaits func() map[raft.GroupID]time.Duration
	desc         *prometheus.Desc
}

// ExportTransactions exports the longest wait of a transaction for each group.
func (m *Metrics) ExportTransactions(longestWaits func() map[raft.GroupID]time.Duration) {
	m.registry.MustRegister(&txnCollector{longestWaits, prometheus.NewDesc("flotilla_transactions_wait_seconds",
		"How long transactions on several shards have waited for this group, if more than a second, in groups led by this node.", []string{"for_group"}, nil)})
}

// Describe implements prometheus.Collector.
func (c *txnCollector) Describe(descs chan<- *prometheus.Desc) { descs <- c.desc }

// Collect implements prometheus.Collector.
func (c *txnCollector) Collect(metrics chan<- prometheus.Metric) {
	for group, longest := range c.longestWaits() {
		metrics <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, longest.Seconds(), strconv.FormatUint(uint64(group), 10))
	}
}

package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// storeCollector exports the figures of the state store.
type storeCollector struct{ store *statestore.Store }

// Describe implements prometheus.Collector.
func (c storeCollector) Describe(descs chan<- *prometheus.Desc) {
	prometheus.DescribeByCollect(c, descs)
}

// Collect implements prometheus.Collector.
func (c storeCollector) Collect(metrics chan<- prometheus.Metric) {
	export := func(kind prometheus.ValueType, name string, value float64, help string) {
		metrics <- prometheus.MustNewConstMetric(prometheus.NewDesc("flotilla_"+name, help, nil, nil), kind, value)
	}
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	s := c.store.Stats()
	export(gauge, "store_level0_depth", float64(s.Depth), "Overlapping files in level 0. From 20 on, writers are slowed down.")
	export(gauge, "store_compaction_debt_bytes", float64(s.DebtBytes), "An estimate of the data that waits for compactions.")
	export(gauge, "store_write_limit_bytes", float64(c.store.WriteRate()), "The bytes a second to which writers are slowed down, or 0 if they are not.")
	export(gauge, "store_blob_bytes", float64(s.BlobBytes), "The size of the files with large values.")
	export(gauge, "store_blob_garbage_bytes", float64(s.GarbageBytes), "The dead values in the files with large values.")
	export(counter, "store_stalls_total", float64(s.Stalls), "Times that the store has blocked all writes until a flush or compaction ended.")
	export(counter, "store_stalled_seconds_total", s.Stalled.Seconds(), "The time for which the store has blocked all writes.")
	export(counter, "store_key_cache_hits_total", float64(s.KeyHits), "Lookups that the cache of single keys has answered.")
	export(counter, "store_key_cache_misses_total", float64(s.KeyMisses), "Lookups that the cache of single keys could not answer.")
	export(counter, "store_block_cache_hits_total", float64(s.BlockHits), "Blocks that were found in the block cache.")
	export(counter, "store_block_cache_misses_total", float64(s.BlockMisses), "Blocks that were read from files.")
}

// ExportStore exports the figures of the state store.
func (m *Metrics) ExportStore(store *statestore.Store) {
	m.registry.MustRegister(storeCollector{store})
}

package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// archiveCollector exports how late the archives are.
type archiveCollector struct {
	overdue func(now time.Time) map[string]time.Duration
	desc    *prometheus.Desc
}

// ExportArchives exports the delay of each archive, by its location.
func (m *Metrics) ExportArchives(overdue func(now time.Time) map[string]time.Duration) {
	m.registry.MustRegister(&archiveCollector{overdue, prometheus.NewDesc("flotilla_archive_overdue_seconds",
		"How long ago an archive of the cluster should have stored what has happened since its last record; 0 if it is in time.", []string{"archive"}, nil)})
}

// Describe implements prometheus.Collector.
func (c *archiveCollector) Describe(descs chan<- *prometheus.Desc) { descs <- c.desc }

// Collect implements prometheus.Collector.
func (c *archiveCollector) Collect(metrics chan<- prometheus.Metric) {
	for location, delay := range c.overdue(time.Now()) {
		metrics <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, delay.Seconds(), location)
	}
}

package metrics

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// linkCollector exports the round trip to each peer.
type linkCollector struct {
	links      func() *flotillav1.Links
	base, peak *prometheus.Desc
}

// ExportLinks exports the round trips to the peers that this node pings.
func (m *Metrics) ExportLinks(links func() *flotillav1.Links) {
	labels := []string{"node"}
	m.registry.MustRegister(&linkCollector{
		links: links,
		base: prometheus.NewDesc("flotilla_peer_round_trip_seconds",
			"Shortest round trip of a second's pings to another node, as the median of the last ten seconds.", labels, nil),
		peak: prometheus.NewDesc("flotilla_peer_round_trip_peak_seconds",
			"Longest round trip of a second's pings to another node, as the median of the last ten seconds.", labels, nil),
	})
}

// Describe implements prometheus.Collector.
func (c *linkCollector) Describe(descs chan<- *prometheus.Desc) {
	descs <- c.base
	descs <- c.peak
}

// Collect implements prometheus.Collector.
func (c *linkCollector) Collect(metrics chan<- prometheus.Metric) {
	for _, r := range c.links().GetRoundTrips() {
		peer := strconv.FormatUint(r.Peer, 10)
		metrics <- prometheus.MustNewConstMetric(c.base, prometheus.GaugeValue, float64(r.BaseUs)/1e6, peer)
		metrics <- prometheus.MustNewConstMetric(c.peak, prometheus.GaugeValue, float64(r.PeakUs)/1e6, peer)
	}
}

package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/node/internal/traffic"
)

// ExportTraffic exports the bytes that the node sends to other nodes.
func (m *Metrics) ExportTraffic(peers *traffic.Peers) {
	labels := []string{"peer_zone", "kind"}
	sent := prometheus.NewDesc("flotilla_peer_sent_bytes_total",
		"Bytes of the gRPC messages that this node has sent to other nodes, after compression.", labels, nil)
	saved := prometheus.NewDesc("flotilla_peer_saved_bytes_total",
		"Bytes by which compression has shortened the messages to other nodes.", labels, nil)
	m.registry.MustRegister(prometheus.CollectorFunc(func(out chan<- prometheus.Metric) {
		for _, c := range peers.Counts() {
			out <- prometheus.MustNewConstMetric(sent, prometheus.CounterValue, float64(c.SentBytes), c.Zone, c.Kind)
			out <- prometheus.MustNewConstMetric(saved, prometheus.CounterValue, float64(c.SavedBytes), c.Zone, c.Kind)
		}
	}))
}

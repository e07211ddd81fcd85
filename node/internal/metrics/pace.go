package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
)

// ExportPace exports how fast background work runs.
func (m *Metrics) ExportPace(p *pace.Pacer) {
	m.gaugeFunc("background_limit_bytes_per_second", "Background work that this node accepts beside its clients, expressed in bytes read. 0 means no limit.", func() float64 {
		return float64(p.Stats().Limit)
	})
	m.gaugeFunc("background_work_bytes_per_second", "Background work that runs on this node, expressed in bytes read. It excludes repairs.", func() float64 {
		return float64(p.Stats().Used)
	})
	m.registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Namespace: "flotilla", Name: "background_paused_seconds_total", Help: "Time in which background work on this node has paused for clients.",
	}, func() float64 { return p.Stats().Waited.Seconds() }))
}

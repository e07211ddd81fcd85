package metrics

import (
	"path"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/etcdport"
)

// ExportEtcd exports the counts of the etcd port.
func (m *Metrics) ExportEtcd(stats func() etcdport.Stats) {
	m.gaugeFunc("etcd_active", "Virtual etcds that clients have called at this node in about the last minute.",
		func() float64 { return float64(stats().Etcds) })
	m.gaugeFunc("etcd_watchers", "Watchers at the etcd port.", func() float64 { return float64(stats().Watchers) })
}

// ExportEtcdCalls returns a function that counts the calls of the etcd port. No label names
// a virtual etcd, because there may be thousands.
func (m *Metrics) ExportEtcdCalls() func(method string, took time.Duration, err error) {
	calls := prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "flotilla", Name: "etcd_calls_total", Help: "Calls at the etcd port that have ended, by method and gRPC code.",
	}, []string{"method", "code"})
	seconds := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Namespace: "flotilla", Name: "etcd_call_seconds", Help: "How long calls at the etcd port take, without streams.",
		Buckets: prometheus.ExponentialBuckets(0.0005, 2, 15),
	}, []string{"method"})
	m.registry.MustRegister(calls, seconds)
	return func(method string, took time.Duration, err error) {
		method = path.Base(method)
		calls.WithLabelValues(method, status.Code(err).String()).Inc()
		if took >= 0 {
			seconds.WithLabelValues(method).Observe(took.Seconds())
		}
	}
}

package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// ExportTLS exports when the node's certificate expires.
func (m *Metrics) ExportTLS(expires func() time.Time) {
	m.gaugeFunc("tls_expiry_timestamp_seconds", "When the TLS certificate or a CA that it depends on expires.",
		func() float64 { return float64(expires().Unix()) })
}

// ExportAccess exports what the users do, and the refusals in their log.
func (m *Metrics) ExportAccess(users *access.Users) {
	limiter := access.LimiterOf(users)
	m.byUser.MustRegister(userCollector{limiter.Usage})
	m.userSums.MustRegister(userCollector{func() map[string]userlimit.Usage { return map[string]userlimit.Usage{"all users": limiter.Total()} }})
	for reason := range users.Log.Counts() {
		m.registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
			Namespace: "flotilla", Name: "access_refusals_total", ConstLabels: prometheus.Labels{"reason": reason.String()},
			Help: "Requests and logins that were refused because of the rules of users; see ACL LOG.",
		}, func() float64 { return float64(users.Log.Counts()[reason]) }))
	}
}

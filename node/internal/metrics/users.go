package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
)

// userCollector exports what each user does. The limiter bounds the number of users that it names.
type userCollector struct {
	usage func() map[string]userlimit.Usage
}

// Describe implements prometheus.Collector.
func (c userCollector) Describe(descs chan<- *prometheus.Desc) {
	prometheus.DescribeByCollect(c, descs)
}

// Collect implements prometheus.Collector.
func (c userCollector) Collect(metrics chan<- prometheus.Metric) {
	usage := c.usage()
	export := func(kind prometheus.ValueType, name, help string, value func(userlimit.Usage) float64) {
		desc := prometheus.NewDesc("flotilla_user_"+name, help, []string{"user"}, nil)
		for user, u := range usage {
			// The name of a user has no blanks, so no user can have the label of the others.
			if user == "" {
				user = "other users"
			}
			if metric, err := prometheus.NewConstMetric(desc, kind, value(u), user); err == nil {
				metrics <- metric
			}
		}
	}
	const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
	export(counter, "commands_total", "Commands that a user has sent to this node, including refused and repeated ones. Up to 200 users are named.",
		func(u userlimit.Usage) float64 { return float64(u.Commands) })
	export(gauge, "connections", "Connections that count for a user at this node.",
		func(u userlimit.Usage) float64 { return float64(u.Connections) })
	export(gauge, "max_rate", "The commands a second that a user may send to this node, or 0 without a limit.",
		func(u userlimit.Usage) float64 { return float64(u.Limits.Rate) })
	export(gauge, "max_connections", "The connections that a user may have to this node, or 0 without a limit.",
		func(u userlimit.Usage) float64 { return float64(u.Limits.Connections) })
	export(counter, "waited_seconds_total", "The sum of the waits of a user's requests for its --max-rate.",
		func(u userlimit.Usage) float64 { return u.Waited.Seconds() })
	export(counter, "refused_commands_total", "Commands that were refused, or given up by their client, because their user was above its --max-rate.",
		func(u userlimit.Usage) float64 { return float64(u.RefusedCommands) })
	export(counter, "refused_connections_total", "Connections that were refused because their user was at its --max-connections.",
		func(u userlimit.Usage) float64 { return float64(u.RefusedConnections) })
}

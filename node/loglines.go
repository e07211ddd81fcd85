package node

import "github.com/prometheus/client_golang/prometheus"

// CountDroppedLogLines adds a metric for log lines that the process has dropped, because its output
// was not read in time. count returns their number. The method may be called only once.
func (n *Node) CountDroppedLogLines(count func() uint64) {
	n.metrics.registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Namespace: "flotilla",
		Name:      "log_lines_dropped_total",
		Help:      "Lines of the process's output that were dropped because nobody read them in time.",
	}, func() float64 { return float64(count()) }))
}

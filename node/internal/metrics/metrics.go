package metrics

import (
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// Metrics holds the node's metrics. None has a label for the group, because a node may have
// thousands of groups.
type Metrics struct {
	registry *prometheus.Registry
	// byUser and userSums have the metrics of users, with and without their names. A scrape gets one of them.
	byUser, userSums *prometheus.Registry
	// syncs counts the syncs of the log, and slowSyncs those that took longer than concern.SlowSync.
	syncs, slowSyncs atomic.Uint64

	syncSeconds      prometheus.Histogram
	syncRequests     prometheus.Counter
	syncBytes        prometheus.Counter
	commitSeconds    prometheus.Histogram
	applySeconds     prometheus.Histogram
	turnSeconds      prometheus.Histogram
	movePauseSeconds prometheus.Histogram
}

// latencyBuckets returns buckets from 50 us to 13 s, each twice as large as the one before.
func latencyBuckets() []float64 { return prometheus.ExponentialBuckets(50e-6, 2, 19) }

// New returns the metrics of the process, and those that arrive as events.
func New() *Metrics {
	m := &Metrics{registry: prometheus.NewRegistry(), byUser: prometheus.NewRegistry(), userSums: prometheus.NewRegistry()}
	histogram := func(name, help string) prometheus.Histogram {
		h := prometheus.NewHistogram(prometheus.HistogramOpts{Namespace: "flotilla", Name: name, Help: help, Buckets: latencyBuckets()})
		m.registry.MustRegister(h)
		return h
	}
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Namespace: "flotilla", Name: name, Help: help})
		m.registry.MustRegister(c)
		return c
	}
	m.syncSeconds = histogram("log_sync_seconds", "Duration of a log sync, which serves all groups.")
	m.syncRequests = counter("log_sync_requests_total", "Write requests that log syncs have made durable.")
	m.syncBytes = counter("log_sync_bytes_total", "Bytes that log syncs have made durable.")
	m.commitSeconds = histogram("commit_seconds", "Time from the proposal of an entry to its results.")
	m.applySeconds = histogram("apply_seconds", "Time to apply a batch of committed entries to the state store.")
	m.turnSeconds = histogram("worker_turn_seconds", "Duration of a worker's turn.")
	m.movePauseSeconds = histogram("shard_move_pause_seconds", "How long no group served a shard that has moved to a group led by this node.")
	m.registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	return m
}

// Synced records a synced batch of the log; see logstore.Metrics.
func (m *Metrics) Synced(requests, bytes int, took time.Duration) {
	m.syncSeconds.Observe(took.Seconds())
	m.syncRequests.Add(float64(requests))
	m.syncBytes.Add(float64(bytes))
	m.syncs.Add(1)
	if took > concern.SlowSync {
		m.slowSyncs.Add(1)
	}
}

// Observers returns the functions through which the host reports its durations.
func (m *Metrics) Observers() multiraft.Observers {
	return multiraft.Observers{
		Commit: func(d time.Duration) { m.commitSeconds.Observe(d.Seconds()) },
		Apply:  func(d time.Duration) { m.applySeconds.Observe(d.Seconds()) },
		Turn:   func(d time.Duration) { m.turnSeconds.Observe(d.Seconds()) },
	}
}

// Syncs returns the number of syncs of the log, and how many of them were slow.
func (m *Metrics) Syncs() (all, slow uint64) { return m.syncs.Load(), m.slowSyncs.Load() }

// MovePaused records for how long no group served a shard that has moved.
func (m *Metrics) MovePaused(d time.Duration) { m.movePauseSeconds.Observe(d.Seconds()) }

// Gatherer returns the source of all current values.
func (m *Metrics) Gatherer() prometheus.Gatherer { return prometheus.Gatherers{m.registry, m.byUser} }

// Handler returns the handler of /metrics. A request that may not see the names of users gets the sums over all users.
func (m *Metrics) Handler(maySeeUsers func(*http.Request) bool) http.Handler {
	named := promhttp.HandlerFor(m.Gatherer(), promhttp.HandlerOpts{})
	summed := promhttp.HandlerFor(prometheus.Gatherers{m.registry, m.userSums}, promhttp.HandlerOpts{})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if maySeeUsers(r) {
			named.ServeHTTP(w, r)
		} else {
			summed.ServeHTTP(w, r)
		}
	})
}

// gaugeFunc adds a gauge whose value is read at each scrape.
func (m *Metrics) gaugeFunc(name, help string, value func() float64) {
	m.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: "flotilla", Name: name, Help: help}, value))
}

// counterFunc adds a counter whose value is read at each scrape.
func (m *Metrics) counterFunc(name, help string, value func() uint64) {
	m.registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{Namespace: "flotilla", Name: name, Help: help},
		func() float64 { return float64(value()) }))
}

// ExportDroppedLogLines exports the number of log lines that the process has dropped.
func (m *Metrics) ExportDroppedLogLines(count func() uint64) {
	m.counterFunc("log_lines_dropped_total", "Lines of the process's output that were dropped because nobody read them in time.", count)
}

package importer

import (
	"sync"
	"time"
)

const (
	// samplesMax limits the pending samples. At the limit, every second one is dropped.
	samplesMax = 4096
	// rateWindow is the interval over which a stream's rate is measured.
	rateWindow = 5 * time.Second
	// backlogMax limits the reports of how long a master's backlog lasts. A longer time is not worth reporting.
	backlogMax = time.Hour
)

// sample relates a time to a replication offset: all writes up to that time precede the offset.
type sample struct {
	offset int64
	// sourceTime is the time by the master's clock, in Unix milliseconds.
	sourceTime int64
	// localTime is the same time by this machine's clock.
	localTime time.Time
}

// gauge measures the lag, by mapping the applied offset to the master's time. It never reads the clock itself.
type gauge struct {
	// mu guards all fields.
	mu sync.Mutex
	// applied is the offset up to which the stream has been applied.
	applied int64
	// lastAppliedSample is the latest sample whose offset has been applied.
	lastAppliedSample sample
	// isEstimate is true while lastAppliedSample is only the initial estimate.
	isEstimate bool
	// pending holds the samples beyond the applied offset, in ascending order.
	pending []sample
	// windowStart is the sample at the start of the current rateWindow.
	windowStart sample
	// backlog is how long the master's backlog lasts at the current rate; see backlogDuration.
	backlog time.Duration
}

// reading is a snapshot of a gauge.
type reading struct {
	applied int64
	// sourceTime is the master's time up to which all writes are applied, in Unix milliseconds.
	sourceTime   int64
	isEstimate   bool
	lag, backlog time.Duration
}

func (g *gauge) read(now time.Time) reading {
	g.mu.Lock()
	defer g.mu.Unlock()
	return reading{g.applied, g.lastAppliedSample.sourceTime, g.isEstimate, max(0, now.Sub(g.lastAppliedSample.localTime)), g.backlog}
}

// add records a sample, and updates the estimate of how long the master's backlog lasts.
func (g *gauge) add(s sample, backlogBytes int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.pending) == samplesMax {
		for i := range samplesMax / 2 {
			g.pending[i] = g.pending[2*i]
		}
		g.pending = g.pending[:samplesMax/2]
	}
	g.pending = append(g.pending, s)
	g.catchUp()
	if took := s.localTime.Sub(g.windowStart.localTime); took >= rateWindow {
		if !g.windowStart.localTime.IsZero() {
			g.backlog = backlogDuration(backlogBytes, float64(s.offset-g.windowStart.offset)/took.Seconds())
		}
		g.windowStart = s
	}
}

// backlogDuration returns how long a backlog lasts at a rate in bytes per second, or 0 if that exceeds backlogMax.
func backlogDuration(bytes int64, rate float64) time.Duration {
	if seconds := float64(bytes) / rate; rate > 0 && seconds < backlogMax.Seconds() {
		return time.Duration(seconds * float64(time.Second))
	}
	return 0
}

// apply records that the cluster has the stream up to an offset.
func (g *gauge) apply(offset int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.applied = offset
	g.catchUp()
}

// dropPending drops the pending samples. After a failover, their offsets may never be reached.
func (g *gauge) dropPending() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.pending = nil
}

func (g *gauge) catchUp() {
	for len(g.pending) > 0 && g.pending[0].offset <= g.applied {
		g.lastAppliedSample = g.pending[0]
		g.pending = g.pending[1:]
		g.isEstimate = false
	}
}

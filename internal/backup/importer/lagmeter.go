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

// lagMeter measures the lag, by mapping the applied offset to the master's time. It never reads the clock itself.
type lagMeter struct {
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

// lagReading is a snapshot of a lagMeter.
type lagReading struct {
	applied int64
	// sourceTime is the master's time up to which all writes are applied, in Unix milliseconds.
	sourceTime   int64
	isEstimate   bool
	lag, backlog time.Duration
}

func (m *lagMeter) read(now time.Time) lagReading {
	m.mu.Lock()
	defer m.mu.Unlock()
	return lagReading{m.applied, m.lastAppliedSample.sourceTime, m.isEstimate, max(0, now.Sub(m.lastAppliedSample.localTime)), m.backlog}
}

// add records a sample, and updates the estimate of how long the master's backlog lasts.
func (m *lagMeter) add(s sample, backlogBytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.pending) == samplesMax {
		for i := range samplesMax / 2 {
			m.pending[i] = m.pending[2*i]
		}
		m.pending = m.pending[:samplesMax/2]
	}
	m.pending = append(m.pending, s)
	m.catchUp()
	if took := s.localTime.Sub(m.windowStart.localTime); took >= rateWindow {
		if !m.windowStart.localTime.IsZero() {
			m.backlog = backlogDuration(backlogBytes, float64(s.offset-m.windowStart.offset)/took.Seconds())
		}
		m.windowStart = s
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
func (m *lagMeter) apply(offset int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.applied = offset
	m.catchUp()
}

// dropPending drops the pending samples. After a failover, their offsets may never be reached.
func (m *lagMeter) dropPending() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pending = nil
}

func (m *lagMeter) catchUp() {
	for len(m.pending) > 0 && m.pending[0].offset <= m.applied {
		m.lastAppliedSample = m.pending[0]
		m.pending = m.pending[1:]
		m.isEstimate = false
	}
}

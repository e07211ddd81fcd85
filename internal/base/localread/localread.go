// Package localread limits the harm that a lagging replica can do to local reads. A local read is a linearizable read
// that a nearby replica answers instead of the leader.
//
// The reader gives up after a timeout, and asks the leader. The replica then gets no local reads for a [Pause].
//
// The package has no clock and no lock, so pure code can use it.
package localread

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
)

const (
	// Timeout limits a local read at a busy or distant replica. It is long, because every read that it ends is done
	// twice, which hurts under overload.
	Timeout = time.Second
	// ShortTimeout limits any other local read. It covers a round trip between continents.
	ShortTimeout = 300 * time.Millisecond

	// PauseMin and PauseMax bound a Pause.
	PauseMin = 100 * time.Millisecond
	PauseMax = 5 * time.Second
)

// Pause suspends local reads at a replica that has failed. Afterwards the replica gets one read, as a trial. If that
// fails too, the pause doubles. If it succeeds, the caller discards the Pause. Other successes do not count, because
// their reads were sent before the replica failed.
type Pause struct {
	failedTrials int
	// until is the earliest time for the next trial.
	until time.Time
}

// BeginPause returns the pause of a replica that has just failed.
func BeginPause(now time.Time) *Pause { return &Pause{until: now.Add(PauseMin)} }

// BeginTrial reports whether a read may go to the replica as its trial. Other reads stay away during the trial.
func (p *Pause) BeginTrial(now time.Time) bool {
	if now.Before(p.until) {
		return false
	}
	p.until = now.Add(Timeout)
	return true
}

// FailTrial doubles the pause.
func (p *Pause) FailTrial(now time.Time) {
	p.failedTrials++
	p.until = now.Add(backoff.Backoff{First: PauseMin, Max: PauseMax}.Delay(p.failedTrials))
}

package backup

import (
	"sync"
	"time"
)

const (
	// stallReportAfter is how long a stall must last before the user is told.
	stallReportAfter = 15 * time.Second
	// stallReportEvery is how often the message is repeated.
	stallReportEvery = 10 * time.Minute
)

// stallReporter tells the user about stalls of a backup, an archive or a follower: when they start, periodically, and when they
// end.
type stallReporter struct {
	// report is called with a nil reason when the stall ends.
	report func(reason error, waited time.Duration)
	// givesUp is true if the waits still end at their usual limits, as those of a single backup do.
	givesUp bool

	// mu guards the fields below.
	mu sync.Mutex
	// stalled is the set of stalled components.
	stalled map[any]bool
	// startedAt is when the stall started, and reportedAt is when it was last reported.
	startedAt, reportedAt time.Time
}

// waitsForever reports whether waits have no limit. w may be nil.
func (w *stallReporter) waitsForever() bool { return w != nil && !w.givesUp }

// markStalled records that a component is stalled, and why.
func (w *stallReporter) markStalled(component any, reason error) {
	if w == nil {
		return
	}
	now := time.Now()
	w.mu.Lock()
	if len(w.stalled) == 0 {
		w.stalled = make(map[any]bool)
		w.startedAt = now
		w.reportedAt = time.Time{}
	}
	w.stalled[component] = true
	due := now.Sub(w.reportedAt) >= stallReportEvery
	if due {
		w.reportedAt = now
	}
	waited := now.Sub(w.startedAt)
	w.mu.Unlock()
	if due {
		w.report(reason, waited)
	}
}

// markResumed records that a component is no longer stalled.
func (w *stallReporter) markResumed(component any) {
	if w == nil {
		return
	}
	w.mu.Lock()
	wasStalled := w.stalled[component]
	delete(w.stalled, component)
	wasLast := wasStalled && len(w.stalled) == 0
	startedAt := w.startedAt
	w.mu.Unlock()
	if wasLast {
		w.report(nil, time.Since(startedAt))
	}
}

package backup

import (
	"sync"
	"time"
)

const (
	// StallReportAfter is how long a stall must last before the user is told.
	StallReportAfter = 15 * time.Second
	// stallReportEvery is how often the message is repeated.
	stallReportEvery = 10 * time.Minute
)

// StallReporter tells the user about stalls of a backup, an archive or a follower: when they start, periodically, and when they
// end.
type StallReporter struct {
	// Report is called with a nil reason when the stall ends.
	Report func(reason error, waited time.Duration)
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
func (w *StallReporter) waitsForever() bool { return w != nil && !w.givesUp }

// MarkStalled records that a component is stalled, and why.
func (w *StallReporter) MarkStalled(component any, reason error) {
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
		w.Report(reason, waited)
	}
}

// MarkResumed records that a component is no longer stalled.
func (w *StallReporter) MarkResumed(component any) {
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
		w.Report(nil, time.Since(startedAt))
	}
}

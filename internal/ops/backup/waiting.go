package backup

import (
	"sync"
	"time"
)

const (
	// waitsAfter is how long a stall must last before the user is told.
	waitsAfter = 15 * time.Second
	// waitsEvery is how often the message is repeated.
	waitsEvery = 10 * time.Minute
)

// waiting tells the user about stalls of an archive or follower: when they start, periodically, and when they end.
type waiting struct {
	// report is called with a nil reason when the stall ends.
	report func(reason error, waited time.Duration)

	// mu guards the fields below.
	mu sync.Mutex
	// who is the set of stalled components.
	who map[any]bool
	// since is when the stall started, and reported is when it was last reported.
	since, reported time.Time
}

// note records that a component is stalled, and why.
func (w *waiting) note(who any, reason error) {
	if w == nil {
		return
	}
	now := time.Now()
	w.mu.Lock()
	if len(w.who) == 0 {
		w.who = make(map[any]bool)
		w.since = now
		w.reported = time.Time{}
	}
	w.who[who] = true
	due := now.Sub(w.reported) >= waitsEvery
	if due {
		w.reported = now
	}
	waited := now.Sub(w.since)
	w.mu.Unlock()
	if due {
		w.report(reason, waited)
	}
}

// over records that a component is no longer stalled.
func (w *waiting) over(who any) {
	if w == nil {
		return
	}
	w.mu.Lock()
	waited := w.who[who]
	delete(w.who, who)
	last := waited && len(w.who) == 0
	since := w.since
	w.mu.Unlock()
	if last {
		w.report(nil, time.Since(since))
	}
}

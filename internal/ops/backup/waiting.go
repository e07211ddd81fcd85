package backup

import (
	"sync"
	"time"
)

const (
	waitsAfter = 15 * time.Second // without an answer of a group, until the user gets a message
	waitsEvery = 10 * time.Minute // until the user gets it again
)

// waiting reports to the user what an archive waits for: once, then seldom, and when it goes on.
type waiting struct {
	report func(reason error, waited time.Duration) // reason nil: it goes on

	mu              sync.Mutex   // guards what follows
	who             map[any]bool // that wait
	since, reported time.Time    // reported is zero if nothing waits
}

// note says that who waits, and why.
func (w *waiting) note(who any, reason error) {
	if w == nil {
		return
	}
	now := time.Now()
	w.mu.Lock()
	if len(w.who) == 0 {
		w.who, w.since, w.reported = make(map[any]bool), now, time.Time{}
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

// over says that who does not wait any more.
func (w *waiting) over(who any) {
	if w == nil {
		return
	}
	w.mu.Lock()
	waited := w.who[who]
	delete(w.who, who)
	last, since := waited && len(w.who) == 0, w.since
	w.mu.Unlock()
	if last {
		w.report(nil, time.Since(since))
	}
}

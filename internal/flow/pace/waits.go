package pace

import "time"

// Waits are noticeable for slowedLinger if they have added up to slowedWait within that time. Work that one limit holds
// back also waits briefly for other limits now and then.
const (
	slowedLinger = 3 * time.Second
	slowedWait   = 200 * time.Millisecond
)

// Waits measures how long work waits for a limit. Waits that overlap count once. It reads no clock, and is not safe for
// concurrent use. The zero value is ready to use.
type Waits struct {
	// total is the time in which any work has waited. It includes waits up to endAt, which may be in the future.
	total time.Duration
	endAt time.Time
	// recent is the part of total since recentFrom, and slowedAt is when it last exceeded slowedWait.
	recent               time.Duration
	recentFrom, slowedAt time.Time
}

// Note counts a wait that begins now.
func (w *Waits) Note(now time.Time, wait time.Duration) {
	end := now.Add(wait)
	if wait <= 0 || !end.After(w.endAt) {
		return
	}
	wait = min(wait, end.Sub(w.endAt))
	w.total += wait
	w.endAt = end
	if end.Sub(w.recentFrom) >= slowedLinger {
		w.recentFrom = end
		w.recent = 0
	}
	w.recent += wait
	if w.recent >= slowedWait {
		w.slowedAt = end
	}
}

// AreNoticeable reports whether work has waited for a noticeable part of the last seconds.
func (w *Waits) AreNoticeable(now time.Time) bool { return now.Sub(w.slowedAt) < slowedLinger }

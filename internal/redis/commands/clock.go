package commands

import "sync/atomic"

// Clock makes the results of TIME strictly increasing, even if the underlying clock has only millisecond resolution.
// Applications that identify requests by their microsecond rely on this. It is safe for concurrent use.
type Clock struct {
	// last is the latest result, in unix microseconds.
	last atomic.Int64
}

// stepBackMin is the smallest backward jump, in microseconds, that Clock follows. The clocks of different groups differ
// by less than this.
const stepBackMin = 1_000_000

// Next returns the next time in unix microseconds, which is at least now. It is greater than the previous result,
// unless the clock has jumped back by stepBackMin or more.
func (c *Clock) Next(now int64) int64 {
	for {
		last := c.last.Load()
		next := now
		if next <= last && last-next < stepBackMin {
			next = last + 1
		}
		if c.last.CompareAndSwap(last, next) {
			return next
		}
	}
}

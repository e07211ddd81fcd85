//go:build chaos

package chaos

import (
	"time"
	"unsafe"
)

// clock is a monotonic clock and a wall clock that run at a given rate. It is immutable, so a new rate needs a new
// clock.
type clock struct {
	// realStart is the real time at which this clock started.
	realStart time.Time
	// shownStart is the time that the clock showed then, without the shift.
	shownStart time.Time
	rate       float64
	// shift is added to the wall clock.
	shift time.Duration
}

// at returns the time that the clock shows at a real time.
func (c clock) at(realTime time.Time) time.Time {
	return shiftWall(c.unshifted(realTime), c.shift)
}

func (c clock) unshifted(realTime time.Time) time.Time {
	return c.shownStart.Add(time.Duration(float64(realTime.Sub(c.realStart)) * c.rate))
}

// adjusted returns a clock that continues with another rate and shift. Its monotonic part does not jump.
func (c clock) adjusted(realTime time.Time, rate float64, shift time.Duration) clock {
	return clock{realStart: realTime, shownStart: c.unshifted(realTime), rate: rate, shift: shift.Truncate(time.Second)}
}

// timeWords has the memory layout of time.Time. If there is a monotonic reading, it is in ext, and
// wall has a bit that says so, 33 bits of seconds since 1885 and 30 bits of nanoseconds.
type timeWords struct {
	wall uint64
	ext  int64
	loc  *time.Location
}

const (
	hasMonotonic = 1 << 63
	secondsShift = 30
)

// shiftWall moves the wall part of t by whole seconds, but not its monotonic part. Package time has
// no function for that. TestClock fails if the memory layout changes.
func shiftWall(t time.Time, shift time.Duration) time.Time {
	words := (*timeWords)(unsafe.Pointer(&t))
	if words.wall&hasMonotonic == 0 {
		panic("a time without its monotonic part")
	}
	words.wall += uint64(shift/time.Second) << secondsShift
	return t
}

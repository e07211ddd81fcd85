//go:build chaos

package chaos

import (
	"time"
	"unsafe"
)

// clock is a monotonic clock and a wall clock that run at a given rate. It is immutable, so a new rate needs a new
// clock.
type clock struct {
	// real is the real time at which this clock started.
	real time.Time
	// began is the time that the clock showed then, without the shift.
	began time.Time
	rate  float64
	// shift is added to the wall clock.
	shift time.Duration
}

// at returns the time that the clock shows at a real time.
func (c clock) at(real time.Time) time.Time {
	return shiftWall(c.unshifted(real), c.shift)
}

func (c clock) unshifted(real time.Time) time.Time {
	return c.began.Add(time.Duration(float64(real.Sub(c.real)) * c.rate))
}

// adjusted returns a clock that continues with another rate and shift. Its monotonic part does not jump.
func (c clock) adjusted(real time.Time, rate float64, shift time.Duration) clock {
	return clock{real: real, began: c.unshifted(real), rate: rate, shift: shift.Truncate(time.Second)}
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
func shiftWall(t time.Time, by time.Duration) time.Time {
	words := (*timeWords)(unsafe.Pointer(&t))
	if words.wall&hasMonotonic == 0 {
		panic("a time without its monotonic part")
	}
	words.wall += uint64(by/time.Second) << secondsShift
	return t
}

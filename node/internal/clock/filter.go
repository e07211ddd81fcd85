package clock

import "time"

// Limits of the clock filter.
const (
	// clockJumpMin is the smallest step that counts as a jump. The filter reads the clock at
	// least once in each clockEvery, and a time service slews a clock by less than this in
	// that interval.
	clockJumpMin = time.Second
	// clockTrustAfter is how long the new time must persist after a jump before the node
	// trusts it.
	clockTrustAfter = time.Minute
	// clockSettleTime is the uptime at which the filter becomes active. Until then the time
	// service may still be correcting a clock that was behind.
	clockSettleTime = 10 * time.Minute
)

// clockFilter protects data from a wall clock that is wrong for a short time. If the clock jumps ahead, keys would
// expire too early, so the filter continues as if the clock had not jumped. If the clock is still ahead after
// clockTrustAfter, the filter accepts the new time. If the machine has been up for less than clockSettleTime, the
// filter follows the clock at once.
//
// If the clock is set back, the filter follows it at once. The clock may have been wrong until then, and each further
// write would otherwise get an expiry that is too late. If the clock returns to its former time within
// clockTrustAfter, that does not count as a jump.
//
// The filter compares the wall clock with the machine's uptime. It trusts the first reading.
type clockFilter struct {
	hasReading bool
	// offset is the filtered time minus the uptime.
	offset time.Duration

	// formerOffset is the offset before the clock was set back. Until the uptime reaches returnUntil, a step forward to
	// that offset does not count as a jump.
	formerOffset time.Duration
	returnUntil  time.Duration

	// aheadBy is how far the clock was ahead of the filtered time at the last reading. It is 0
	// unless the clock has jumped.
	aheadBy time.Duration
	// minAhead is the smallest value of aheadBy since the jump.
	minAhead time.Duration
	// jumpedAt is the uptime at the jump.
	jumpedAt time.Duration
}

// read returns the filtered time. wall is the time since 1970 that the clock shows.
func (f *clockFilter) read(wall, uptime time.Duration) time.Duration {
	offset := wall - uptime
	if !f.hasReading {
		f.hasReading = true
		f.offset = offset
	}
	ahead := offset - f.offset
	if ahead < -clockJumpMin && (uptime >= f.returnUntil || f.offset > f.formerOffset) {
		f.formerOffset = f.offset
		f.returnUntil = uptime + clockTrustAfter
	}
	hasReturned := uptime < f.returnUntil && offset <= f.formerOffset+clockJumpMin
	if ahead <= clockJumpMin || hasReturned || uptime < clockSettleTime {
		f.offset = offset
		f.aheadBy = 0
		return wall
	}
	if f.aheadBy == 0 {
		f.minAhead = ahead
		f.jumpedAt = uptime
	}
	f.aheadBy = ahead
	f.minAhead = min(f.minAhead, ahead)
	if uptime-f.jumpedAt >= clockTrustAfter {
		f.offset += f.minAhead // If the clock has jumped again, the remainder counts as a new jump.
		f.aheadBy = 0
	}
	return uptime + f.offset
}

// accept trusts the clock's present time.
func (f *clockFilter) accept() { f.offset, f.aheadBy = f.offset+f.aheadBy, 0 }

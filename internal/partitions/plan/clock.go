package plan

// These limits are in TTLs.
const (
	// restMax limits the rest of a worker. A rest is forgotten that long after its end.
	restMax = 60
	// trialPauseMax limits the pause between the trials of a sick partition. It is high, because a trial elsewhere
	// interrupts a load that may only be slow.
	trialPauseMax = 8192
)

func doubled(times, limit int) int { return min(1<<min(max(times, 0), 30), limit) }

// clock answers a step's questions about time, and notes when an answer would change.
type clock struct {
	now, ttl Millis
	wake     Millis
}

// next returns the wait that follows w. It lasts one TTL the first time, and at most limit TTLs.
func (c *clock) next(w Wait, limit int) Wait {
	next := c.waitFor(doubled(w.Count, limit))
	next.Count = w.Count + 1
	return next
}

func (c *clock) waitFor(ttls int) Wait { return Wait{From: c.now, Until: c.now + Millis(ttls)*c.ttl} }

// isOver reports whether a wait has ended. It has if it began far in the future, which means that a clock is wrong.
func (c *clock) isOver(w Wait) bool {
	if c.now >= w.Until || w.From-c.now > w.Until-w.From {
		return true
	}
	if c.wake == 0 || w.Until < c.wake {
		c.wake = w.Until
	}
	return false
}

// isForgotten reports whether a wait has ended long ago.
func (c *clock) isForgotten(w Wait) bool {
	w.Until += restMax * c.ttl
	return c.isOver(w)
}

// end returns a wait that is over, but keeps its count.
func (c *clock) end(w Wait) Wait {
	w.Until = min(w.Until, c.now)
	return w
}

package bench

import (
	"slices"
	"time"
)

// gaps measures the intervals between consecutive responses.
type gaps struct {
	lastResponseAt time.Time
	// group is the group that sent the last response.
	group   uint64
	longest time.Duration
	// handOver is the longest gap shortly before a change of the responding group.
	handOver time.Duration
	// recent is a ring of the latest gaps, with one slot for each request in flight. That many responses of the old
	// group can still arrive after the handover, and they split the pause into several gaps.
	recent []time.Duration
	// next is the index in recent that is overwritten next.
	next int
}

func (g *gaps) addResponse(now time.Time, group uint64) {
	if !g.lastResponseAt.IsZero() {
		gap := now.Sub(g.lastResponseAt)
		g.longest = max(g.longest, gap)
		g.recent[g.next] = gap
		g.next = (g.next + 1) % len(g.recent)
		if group != g.group {
			g.handOver = max(g.handOver, slices.Max(g.recent))
		}
	}
	g.lastResponseAt = now
	g.group = group
}

func (g *gaps) reset(now time.Time) (longest, handOver time.Duration) {
	longest, handOver = g.longest, g.handOver
	if !g.lastResponseAt.IsZero() {
		longest = max(longest, now.Sub(g.lastResponseAt))
	}
	g.longest, g.handOver = 0, 0
	return longest, handOver
}

package bench

import (
	"testing"
	"time"
)

// TestGaps checks that the pause of a move is distinguished from other gaps, even if late responses of the old group
// split it.
func TestGaps(t *testing.T) {
	start := time.Now()
	g := gaps{recent: make([]time.Duration, 3)}
	// Each element is a response: its time in milliseconds, and the group that sent it. The move pauses from 33 to 40.
	for _, a := range []struct {
		ms    int
		group uint64
	}{{0, 1}, {30, 1}, {31, 1}, {32, 1}, {33, 1}, {40, 1}, {41, 1}, {43, 2}, {60, 2}, {61, 2}} {
		g.addResponse(start.Add(time.Duration(a.ms)*time.Millisecond), a.group)
	}
	now := start.Add(62 * time.Millisecond)
	if longest, handOver := g.reset(now); longest != 30*time.Millisecond || handOver != 7*time.Millisecond {
		t.Errorf("longest %v, at the hand-off %v; want 30ms and 7ms", longest, handOver)
	}
	if longest, handOver := g.reset(now); longest != time.Millisecond || handOver != 0 {
		t.Errorf("asked again: longest %v, at the hand-off %v; want 1ms and none", longest, handOver)
	}
}

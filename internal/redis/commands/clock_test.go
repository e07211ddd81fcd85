package commands

import "testing"

// TestClock checks that no two calls return the same time, because applications use the result of TIME as
// a request ID.
func TestClock(t *testing.T) {
	var c Clock
	for i, step := range []struct{ now, want int64 }{
		{5_000_000, 5_000_000},
		{5_000_000, 5_000_001},
		// This time comes from another group, whose clock is slightly behind.
		{4_999_000, 5_000_002},
		{5_001_000, 5_001_000},
		// The clocks were corrected by a large step.
		{1_000_000, 1_000_000},
		{1_000_000, 1_000_001},
	} {
		if got := c.Next(step.now); got != step.want {
			t.Errorf("call %d: at %d the time is %d, want %d", i, step.now, got, step.want)
		}
	}
}

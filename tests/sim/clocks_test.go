package sim

import (
	"testing"
	"time"
)

// TestWritesAfterClocksWereAhead moves all node clocks hours ahead for a while, and gives the
// clients clocks that are off by hours or days. Once the node clocks are correct again, every
// write must succeed promptly.
func TestWritesAfterClocksWereAhead(t *testing.T) {
	for seed := uint64(1); seed <= 3; seed++ {
		w := newWorld(Options{Seed: seed})
		// At the newest level some transactions are made to fail; see undone.go.
		w.rollout = rollout{release: newRelease, level: oldRelease}
		w.txns.leaderFaultRate, w.txns.clientFaultRate = 0, 0
		w.clocks = clockProfile{jumpAhead: 5 * time.Hour, clients: []time.Duration{0, 3 * time.Hour, -40 * 24 * time.Hour, 0}}
		w.profile.beQuiet()
		w.profile.duration = 16 * time.Second
		w.profile.opEvery = 50 * time.Millisecond
		r := w.run()
		if r.Violation != nil {
			t.Errorf("seed %d: %v", seed, r.Violation)
		}
		writes := 0
		for _, o := range w.history.ops {
			if !o.writes() || o.inTxn || o.mayFail || !w.clockLog.clocksCorrect(o.begin, o.begin) {
				continue
			}
			writes++
			if took := o.end - o.begin; o.outcome != outcomeOK || took > time.Second {
				t.Errorf("seed %d: client %d waited %v although the clocks were correct: %v", seed, -o.client, took, o)
			}
		}
		if r.Counts.Jumps != 1 || writes < 100 {
			t.Errorf("seed %d: got %d jumps and %d writes with correct clocks, want 1 jump and at least 100 writes", seed, r.Counts.Jumps, writes)
		}
	}
}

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
		w.rollout = rollout{release: newRelease, level: 2 - uint32(seed%2)}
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
			isRefusedTxn := w.rollout.level < 2 && (o.kind == opTxn || o.inTxn)
			if !o.writes() || !w.clockLog.clocksCorrect(o.begin, o.begin) || isRefusedTxn {
				// At feature level 1, a cluster refuses transactions on several shards.
				continue
			}
			writes++
			if took := o.end - o.begin; o.outcome != outcomeOK || took > time.Second {
				t.Errorf("seed %d: client %d waited %v although the clocks were correct: %v", seed, -o.client, took, o)
			}
		}
		// At level 1 only the writes before the jump count, and their number depends on the seed.
		hasTooFewWrites := writes < 100 && w.rollout.level > 1
		if r.Counts.Jumps != 1 || hasTooFewWrites {
			t.Errorf("seed %d: got %d jumps and %d writes with correct clocks, want 1 jump and at least 100 writes", seed, r.Counts.Jumps, writes)
		}
	}
}

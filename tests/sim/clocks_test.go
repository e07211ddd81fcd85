package sim

import (
	"testing"
	"time"
)

// TestWritesAfterClocksWereAhead: all clocks of the nodes jump hours ahead for a while, and the
// clients' clocks are wrong by hours or days. As soon as the nodes' clocks are right, each write
// succeeds at once.
func TestWritesAfterClocksWereAhead(t *testing.T) {
	for seed := uint64(1); seed <= 3; seed++ {
		w := newWorld(Options{Seed: seed})
		w.rollout = rollout{release: newRelease, level: 2 - uint32(seed%2)}
		w.clocks = clockProfile{ahead: 5 * time.Hour, clients: []time.Duration{0, 3 * time.Hour, -40 * 24 * time.Hour, 0}}
		w.profile.beQuiet()
		w.profile.duration, w.profile.opEvery = 16*time.Second, 50*time.Millisecond
		r := w.run()
		if r.Violation != nil {
			t.Errorf("seed %d: %v", seed, r.Violation)
		}
		writes := 0
		for _, o := range w.history.ops {
			if !o.writes() || !w.rightClocks(o.begin, o.begin) || w.rollout.level < 2 && (o.kind == opTxn || o.part) {
				continue // clusters of level 1 refuse transactions on several shards
			}
			writes++
			if took := o.end - o.begin; o.outcome != outcomeOK || took > time.Second {
				t.Errorf("seed %d: client %d has to wait %v after the clocks are right: %v", seed, -o.client, took, o)
			}
		}
		// At level 1 only the writes before the jump count, and the seed decides how early that is.
		if r.Counts.Jumps != 1 || writes < 100 && w.rollout.level > 1 {
			t.Errorf("seed %d: %d jumps, %d writes with right clocks: the test tests nothing", seed, r.Counts.Jumps, writes)
		}
	}
}

package sim

import (
	"fmt"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestALeaderFailsWhileAMoveFetchesAhead moves a shard over long links. It kills a leader when the target gets several
// pages that it has asked for before the earlier ones were applied.
func TestALeaderFailsWhileAMoveFetchesAhead(t *testing.T) {
	for _, want := range []flotillav1.PullRequest_Want{flotillav1.PullRequest_WANT_SCAN, flotillav1.PullRequest_WANT_TOUCHED} {
		for _, victim := range []string{"source", "target"} {
			// With some seeds one node leads both groups, so each response has one page.
			kills, killsWanted := 0, size.Choose(t, 1, 5)
			for seed := uint64(1); kills < killsWanted; seed++ {
				if seed > uint64(10*killsWanted) {
					t.Fatalf("%v: the %s was killed %d times, want %d", want, victim, kills, killsWanted)
				}
				if killDuringFarMove(t, seed, want, victim) {
					kills++
				}
			}
		}
	}
}

func killDuringFarMove(t *testing.T, seed uint64, want flotillav1.PullRequest_Want, victim string) (hasKilled bool) {
	s := newDigestScenario(t, seed)
	s.victim, s.fault = victim, "kill"
	w, hasBegun := s.w, false
	w.profile.opEvery = 200 * time.Millisecond
	w.onMoveEntry = func(_ *node, _ raft.GroupID, kind moveEntry) {
		if kind == entryBeginExport && !hasBegun {
			hasBegun = true
			w.profile.delay = 30 * time.Millisecond
			for i := range 30 {
				s.put(fmt.Sprint("{c0}written", i), "right", func() {})
			}
		}
	}
	w.onPulled = func(q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
		if q.GetWant() == want && q.GetAhead() && len(r.GetFurther()) > 0 {
			w.onPulled = nil
			w.after(0, func() { s.inject() })
		}
	}
	s.finish()
	if s.reachedStep != stepDone {
		t.Errorf("seed %d: the move has reached the step %v, want done", seed, s.reachedStep)
	}
	return s.faultsInjected > 0
}

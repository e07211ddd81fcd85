package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestALargeClearMeetsAMove clears many keys at an entry of a move, and then kills a leader. Before the hand-off the
// clear must succeed. After it, the clear must wait for the verification. The shard must reach its target in both cases.
func TestALargeClearMeetsAMove(t *testing.T) {
	// The clears of one request count together, so a few keys are enough.
	const keys, clears = 72, 140
	clearOp := &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{Prefix: []byte("{c0}cleared")}}}
	for seed := range size.Choose[uint64](t, 2, 4) {
		entry := []moveEntry{entryBeginExport, entryHandOff}[seed%2]
		wantCode := []flotillav1.Code{flotillav1.Code_OK, flotillav1.Code_BUSY}[seed%2]
		s := newDigestScenario(t, seed+1)
		s.victim, s.fault = []string{"target", "source"}[seed/2%2], "kill"
		w, seen, isInTime := s.w, make(map[moveEntry]int), false
		s.storedProbes = -keys
		w.afterEvent = func() {
			if w.phase == phaseFaulty && !s.hasPut {
				for i := range keys {
					s.put(fmt.Sprint("{c0}cleared", i), "v", func() { s.storedProbes++ })
				}
			}
			s.afterEvent()
		}
		w.onMoveEntry = func(leader *node, group raft.GroupID, kind moveEntry) {
			seen[kind]++
			if kind != entry || seen[kind] > 1 {
				return
			}
			delay := w.upTo(300 * time.Millisecond)
			if entry == entryHandOff {
				// The request waits at the target, and must arrive before its scan.
				w.profile.scanTime = 3 * time.Second
				delay = 0
				group = s.targetGroup
				leader = w.leader(group)
			}
			w.after(delay, func() {
				q := &flotillav1.Request{Shard: uint64(s.shard), Ops: slices.Repeat([]*flotillav1.Op{clearOp}, clears)}
				q.Group = uint64(group)
				leader.kv.SubmitLocal([]*flotillav1.Request{q}, func(r *flotillav1.Response) {
					isInTime = r.GetCode() == wantCode && seen[entryVerified] == 0
					w.profile.scanTime = 100 * time.Millisecond
					w.after(0, s.inject)
				})
				leader.runUntilIdle()
			})
		}
		s.finish()
		if !isInTime || seen[entryDeleteCopy] == 0 {
			t.Errorf("seed %d: the clear got %v during the move: %t; the entries of moves were %v", seed+1, wantCode, isInTime, seen)
		}
	}
}

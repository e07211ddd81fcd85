package multiraft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

func keyRange(lo, hi string) statestore.KeyRange {
	return statestore.KeyRange{Lo: []byte(lo), Hi: []byte(hi)}
}

// TestARecoveryDeletesDependentRecordsToo lets the state machine meet damage that nobody has noticed before.
func TestARecoveryDeletesDependentRecordsToo(t *testing.T) {
	w := newComparedWorld(t)
	var announced []string
	appliedBefore, _ := w.stateOf(3).Index()
	w.adjustSpec = func(spec *ReplicaSpec) {
		spec.Dispensable = func(statestore.KeyRange) bool { return true }
		spec.BeforeLoss = func(_ context.Context, view *statestore.View, lost []statestore.KeyRange, lastIndex raft.Index, b *statestore.Batch) ([]statestore.KeyRange, error) {
			if lastIndex <= appliedBefore {
				t.Errorf("the log ends at %d, want it to include the recovery, after entry %d", lastIndex, appliedBefore)
			}
			announced = append(announced, fmt.Sprintf("%s", lost))
			if len(lost) == 1 {
				_, _, err := view.Get([]byte("k7"))
				return nil, err
			}
			b.Set([]byte("note"), []byte("v"))
			return []statestore.KeyRange{keyRange("k5", "k6"), keyRange("k0", "k1")}, nil
		}
	}
	w.crash(1)
	w.crash(2)
	w.crash(3)
	w.startNode(3)
	w.idle(15 * time.Second)
	w.nodes[3].states.Damage(replicaOn(3), []byte("k7"), []byte("k8"))
	w.damageRange(3, "k2", "k4")
	if err := w.nodes[3].host.Recover(replicaOn(3), 1000 /* epoch */, 10 /* floor */); err != nil {
		t.Fatal(err)
	}
	w.until("node 3 is whole", func() bool { return !w.stateOf(3).Damaged() })
	if want := []string{"[{k2 k4}]", "[{k2 k4} {k7 k8}]"}; !slices.Equal(announced, want) {
		t.Errorf("got the losses %q, want %q", announced, want)
	}
	w.crash(3)
	w.startNode(3)
	w.idle(15 * time.Second)
	for key, want := range map[string]bool{"k0": false, "k1": true, "k2": false, "k4": true, "k5": false, "k6": true, "k7": false, "note": true} {
		if _, exists, err := w.stateOf(3).Get([]byte(key)); err != nil || exists != want {
			t.Errorf("after a crash, %s exists: %v (%v), want %v", key, exists, err, want)
		}
	}
}

func TestASurvivorGetsNoMemberBeforeItHasAppliedItsLog(t *testing.T) {
	w := newWorld(t, 4, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	w.waitForAgreement(2, 1)
	w.crash(1)
	w.crash(2)
	survivor := []raft.Member{{Replica: 3, Node: 3}}
	r, _ := w.nodes[3].host.find(2)
	if err := w.nodes[3].host.Recover(r.key, 1000 /* epoch */, 10 /* floor */); err != nil {
		t.Fatal(err)
	}
	w.until("the survivor has applied the recovery", func() bool { _, _, m, _ := r.state.Applied(); return m.Epoch == 1000 })
	// Let the state look as if the replica were still applying its backlog.
	index, term, _, _ := r.state.Applied()
	b := r.state.NewBatch()
	b.SetApplied(index, term, raft.Membership{Epoch: 1, Voters: survivor})
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	var results []error
	w.nodes[3].host.ChangeMembership(2, 1000 /* epoch */, survivor, []raft.Member{{Replica: 14, Node: 4}}, func(err error) { results = append(results, err) })
	w.until("the change is answered", func() bool { return len(results) > 0 })
	if !errors.Is(results[0], raft.ErrMembershipPending) {
		t.Errorf("got %v, want ErrMembershipPending", results[0])
	}
}

func TestRangeSet(t *testing.T) {
	set := newRangeSet([]statestore.KeyRange{keyRange("m", "p"), keyRange("b", "d"), keyRange("d", "f"), keyRange("n", "o"), {Lo: []byte("x")}})
	if got := fmt.Sprintf("%s", set); got != "[{b f} {m p} {x }]" {
		t.Fatalf("got %s, want three ranges", got)
	}
	for key, want := range map[string]bool{"a": false, "b": true, "d": true, "f": false, "o": true, "w": false, "z": true} {
		if set.contains([]byte(key)) != want {
			t.Errorf("contains(%s) is not %v", key, want)
		}
	}
	if !set.covers(keyRange("c", "f")) || set.covers(keyRange("c", "n")) || set.covers(statestore.KeyRange{Lo: []byte("m")}) {
		t.Error("covers is wrong")
	}
}

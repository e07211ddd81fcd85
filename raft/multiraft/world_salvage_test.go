package multiraft

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

func keyRange(lo, hi string) statestore.KeyRange {
	return statestore.KeyRange{Lo: []byte(lo), Hi: []byte(hi)}
}

// TestARecoveryDeletesDependentRecordsToo lets the state machine meet damage that nobody has noticed before.
func TestARecoveryDeletesDependentRecordsToo(t *testing.T) {
	w := newComparedWorld(t)
	var announced []string
	w.adjustSpec = func(spec *ReplicaSpec) {
		spec.Dispensable = func(statestore.KeyRange) bool { return true }
		spec.BeforeLoss = func(_ context.Context, view *statestore.View, lost []statestore.KeyRange, b *statestore.Batch) ([]statestore.KeyRange, error) {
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

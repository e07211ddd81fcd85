package multiraft

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// comparedWorld is a world whose group 2 has the keys k0 to k9, with the value "v". Limits.CompareBytes is so small
// that comparing them takes several steps.
type comparedWorld struct {
	*world
	repairs []Repair
	// reports holds the comparisons that were passed to Options.OnDifference.
	reports []Comparison
}

func newComparedWorld(t *testing.T, tune ...func(*Options)) *comparedWorld {
	w := new(comparedWorld)
	w.world = newDamageWorld(t, func(o *Options) {
		withPeers(o)
		o.Limits.CompareBytes = 100
		o.OnRepair = func(r Repair) { w.repairs = append(w.repairs, r) }
		o.OnDifference = func(_ raft.GroupID, c Comparison) { w.reports = append(w.reports, c) }
		for _, f := range tune {
			f(o)
		}
	})
	for i := range 10 {
		w.mustPropose(2, fmt.Sprintf("%d=v", i))
	}
	w.idle(15 * time.Second)
	return w
}

func replicaOn(id raft.NodeID) raft.ReplicaKey {
	return raft.ReplicaKey{Group: 2, Replica: raft.ReplicaID(id)}
}

// stateOf returns a node's state of group 2, in a form that can also read damaged keys.
func (w *world) stateOf(id raft.NodeID) *statestore.Replica {
	return w.nodes[id].states.Inspect().Replica(replicaOn(id))
}

// corrupt changes a key directly in one replica's store, bypassing the log. A nil value deletes the key.
func (w *world) corrupt(id raft.NodeID, key string, value []byte) {
	w.t.Helper()
	index, term, membership, err := w.stateOf(id).Applied()
	b := w.stateOf(id).NewBatch()
	defer b.Close()
	if value == nil {
		b.Delete([]byte(key))
	} else {
		b.Set([]byte(key), value)
	}
	b.SetApplied(index, term, membership)
	if err := errors.Join(err, b.Commit()); err != nil {
		w.t.Fatal(err)
	}
	w.nodes[id].states.Flush()
}

// wantValues checks the value of a key on each node. It takes one expected value for each node, in the order of the
// nodes.
func (w *world) wantValues(key string, want ...string) {
	w.t.Helper()
	for i, id := range w.nodeIDs {
		if got, _, err := w.stateOf(id).Get([]byte(key)); err != nil || string(got) != want[i] {
			w.t.Errorf("node %d has %s=%q (%v), want %q", id, key, got, err, want[i])
		}
	}
}

// wantFindings compares the replicas of group 2, range by range, until a replica is not Equal or all keys are compared.
// It checks the findings for the last range, one for each replica.
func (w *world) wantFindings(want ...Finding) (c Comparison) {
	w.t.Helper()
	for {
		var err error
		if c, err = w.nodes[w.leader(2)].host.Compare(w.t.Context(), 2, c.Next); err != nil {
			w.t.Fatal(err)
		}
		var got []Finding
		for _, v := range c.Replicas {
			got = append(got, v.Finding)
		}
		if c.Next != nil && !slices.ContainsFunc(got, func(f Finding) bool { return f != Equal }) {
			continue
		}
		if !slices.Equal(got, want) {
			w.t.Fatalf("got %+v, want %v", c.Replicas, want)
		}
		return c
	}
}

// writeAllTheTime writes a key between k5 and k6 every millisecond, until the returned function is called.
func (w *world) writeAllTheTime() (stop func()) {
	stopped := false
	w.tasks.start(func() {
		for i := 0; !stopped && w.sleep(w.t.Context(), time.Millisecond) == nil; i++ {
			for _, id := range w.nodeIDs {
				w.nodes[id].host.Propose(2, fmt.Appendf(nil, "5-%d=%d", i%50, i), func(Result) {})
			}
		}
	})
	return func() { stopped = true }
}

func TestHealthyReplicasAreEqualUnderLoad(t *testing.T) {
	w := newComparedWorld(t)
	// Make node 3 apply different batches than the leader.
	w.nodes[3].syncTime = 20 * time.Millisecond
	stop := w.writeAllTheTime()
	w.wantFindings(Equal, Equal, Equal)
	stop()
	for id, n := range w.nodes {
		if kept := len(n.host.views.kept); kept > 0 {
			t.Errorf("node %d still has %d views", id, kept)
		}
	}
	w.until("the group sleeps again", func() bool { return w.statusOf(1).Asleep })
}

func TestADifferentReplicaIsRepaired(t *testing.T) {
	value := []byte("v")
	// Got is the corrupted replica's value, and Want that of the others. A nil value means that the key is missing.
	for _, d := range []Difference{
		{Key: []byte("k4"), Got: []byte("w"), Want: value},
		{Key: []byte("k4"), Got: []byte{}, Want: value},
		{Key: []byte("k4"), Want: value},
		{Key: []byte("k45"), Got: value},
		{Key: []byte("!first"), Got: value},
		{Key: []byte("~last"), Got: value},
	} {
		for _, id := range []raft.NodeID{1, 3} {
			w := newComparedWorld(t)
			w.corrupt(id, string(d.Key), d.Got)
			want := []Finding{Equal, Equal, Equal}
			want[id-1] = Different
			if got := w.wantFindings(want...).Replicas[id-1].Differences; !reflect.DeepEqual(got, []Difference{d}) {
				t.Errorf("got the differences %q, want %q", got, d)
			}
			if _, err := w.read(id, 2, ReadOptions{}); err == nil || w.statusOf(id).Damage != raft.Halted {
				t.Errorf("node %d still serves", id)
			}
			w.waitUntilUndamaged()
			w.wantValues(string(d.Key), string(d.Want), string(d.Want), string(d.Want))
			if len(w.reports) != 1 || len(w.repairs) != 1 || !w.repairs[0].Snapshot {
				t.Errorf("got the reports %+v and the repairs %+v, want one report and one repair by snapshot", w.reports, w.repairs)
			}
		}
	}
}

func TestADifferentReplicaStaysHaltedAfterARestart(t *testing.T) {
	w := newComparedWorld(t)
	w.corrupt(3, "k4", []byte("w"))
	w.wantFindings(Equal, Equal, Different)
	w.crash(3)
	w.startNode(3)
	if _, err := w.stateOf(3).Snapshot(); !errors.Is(err, statestore.ErrDifferent) || w.statusOf(3).Damage != raft.Halted {
		t.Errorf("after the restart, Snapshot returned %v and the status is %+v; want ErrDifferent and a halted replica", err, w.statusOf(3))
	}
	w.waitUntilUndamaged()
	w.wantValues("k4", "v", "v", "v")
}

func TestWithoutAMajorityNothingIsRepaired(t *testing.T) {
	w := newComparedWorld(t)
	w.crash(3)
	w.wantFindings(Equal, Equal, NotChecked)
	w.corrupt(1, "k0", []byte("w"))
	w.wantFindings(Disputed, Disputed, NotChecked)
	w.run(10 * time.Second)
	w.wantValues("k0", "w", "v", "v")
	w.startNode(3)
	w.wantFindings(Different, Equal, Equal)
}

func TestASlowReplicaIsNotChecked(t *testing.T) {
	w := newComparedWorld(t)
	w.nodes[3].noSync = true
	w.wantFindings(Equal, Equal, NotChecked)
	w.nodes[3].noSync = false
	views := &w.nodes[3].host.views
	w.until("node 3 has reached the checkpoint", func() bool { return len(views.kept) == 1 })
	w.idle(viewIdleMax)
	w.until("its view has expired", func() bool { return len(views.kept) == 0 })
}

func TestAWrongLeaderDoesNotOverwriteAGoodRecord(t *testing.T) {
	w := newComparedWorld(t)
	w.corrupt(1, "k9", []byte("w"))
	w.corrupt(3, "k0", []byte("w"))
	w.wantFindings(Equal, Equal, Different)
	w.idle(time.Minute)
	w.wantValues("k9", "w", "v", "v")
	if len(w.reports) < 2 || len(w.reports) > 4 {
		t.Errorf("got %d reports, want one about the differing replica and one to three about the dispute", len(w.reports))
	}
}

func TestALateVerdictIsIgnored(t *testing.T) {
	w := newComparedWorld(t)
	index, _ := w.nodes[1].host.TakeCheckpoint(t.Context(), 2, 0 /* no holder */)
	w.corrupt(3, "k0", []byte("w"))
	w.wantFindings(Equal, Equal, Different)
	w.waitUntilUndamaged()
	oldCheckpoint := transport.Checkpoint{Replica: replicaOn(3), Index: index}
	if err := w.nodes[3].host.ReleaseCheckpoint(t.Context(), oldCheckpoint, transport.Outcome{Different: true}); err == nil || w.stateOf(3).Different() {
		t.Errorf("an outcome from before the repair was accepted, or has marked the replica as different; error: %v", err)
	}
}

func TestViewsAreBounded(t *testing.T) {
	w := newComparedWorld(t)
	for range 3 * replicaViewsMax {
		_, _ = w.nodes[1].host.TakeCheckpoint(t.Context(), 2, 0 /* no holder */)
	}
	w.run(time.Second)
	if kept := len(w.nodes[2].host.views.kept); kept != replicaViewsMax {
		t.Errorf("%d views are open, want replicaViewsMax", kept)
	}
}

package multiraft

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// newDamageWorld returns three nodes with a sleeping group 2, which node 1 leads.
func newDamageWorld(t *testing.T, tune func(*Options)) *world {
	w := newWorld(t, 3, tune)
	w.haltOnDamage = true
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "#a")
	w.idle(15 * time.Second)
	return w
}

// damage makes a key of group 2 unreadable on some nodes, and lets them notice.
func (w *world) damage(key string, nodes ...raft.NodeID) {
	w.t.Helper()
	for _, id := range nodes {
		n, replica := w.nodes[id], raft.ReplicaKey{Group: 2, Replica: raft.ReplicaID(id)}
		n.states.Damage(replica, []byte(key), []byte(key+"\x00"))
		if _, _, err := n.host.opts.States.Replica(replica).Get([]byte(key)); !statestore.IsDamage(err) {
			w.t.Fatalf("reading the damaged key returned %v, want an error about damage", err)
		}
	}
	w.step()
}

func (w *world) statusOf(id raft.NodeID) GroupStatus {
	s, _ := w.nodes[id].host.Status(2)
	return s
}

func (w *world) waitUntilUndamaged() {
	w.t.Helper()
	for _, id := range w.nodeIDs {
		w.until("the replica is undamaged", func() bool { return w.statusOf(id).Damage == raft.Whole })
	}
}

func TestAnIdleGroupRepairsDamage(t *testing.T) {
	for _, nodes := range [][]raft.NodeID{{3}, {1}, {1, 2}} {
		w := newDamageWorld(t, nil)
		w.damage("#a", nodes...)
		w.waitUntilUndamaged()
		w.mustPropose(2, "#a")
		w.waitForAgreement(2, 2)
		w.until("the group sleeps again", func() bool { return w.statusOf(1).Asleep })
	}
}

// A damaged follower pauses applying after a snapshot offer. A snapshot takes time, and is useless if the follower has
// applied entries beyond the snapshot's index when it arrives.
func TestAnOfferStopsADamagedFollowerForAWhile(t *testing.T) {
	w := newDamageWorld(t, withoutSnapshots)
	w.damage("#a", 3)
	offer := snapshotHeader(w.statusOf(3), w.statusOf(3).Applied-1)
	if err := w.nodes[3].host.HandleSnapshot(t.Context(), 1, offer, nil); !errors.Is(err, ErrSnapshotRefused) {
		t.Fatalf("a snapshot that is older than the state got %v, want ErrSnapshotRefused", err)
	}
	index := w.mustPropose(2, "b").Index
	w.run(time.Second)
	if s := w.statusOf(3); s.Applied >= index || s.Commit != index {
		t.Errorf("want entry %d committed but not applied: %+v", index, s)
	}
	w.waitForAgreement(2, 2)
}

func TestARepairBacksOffWhenTheDiskIsFull(t *testing.T) {
	w := newDamageWorld(t, withoutSnapshots)
	w.damage("#a", 3)
	offer := func(want error) {
		t.Helper()
		diskFull := func() ([]byte, error) { return nil, statestore.ErrNoRoom }
		header := snapshotHeader(w.statusOf(3), w.statusOf(3).Applied)
		if err := w.nodes[3].host.HandleSnapshot(t.Context(), 1, header, diskFull); !errors.Is(err, want) {
			t.Fatalf("HandleSnapshot returned %v, want %v", err, want)
		}
	}
	offer(statestore.ErrNoRoom)
	w.idle(time.Minute)
	offer(ErrSnapshotRefused)
	w.idle(repair.DiskFullBackoff)
	offer(statestore.ErrNoRoom)
}

func snapshotHeader(s GroupStatus, index raft.Index) transport.SnapshotHeader {
	mark := raft.SnapshotMark{Index: index, Term: s.Term, Membership: s.Membership}
	return transport.SnapshotHeader{Group: s.Key.Group, From: s.Leader.Replica, To: s.Key.Replica, Term: s.Term, Mark: mark}
}

// withoutSnapshots keeps hosts from ever sending a snapshot.
func withoutSnapshots(o *Options) { o.Go = func(func()) {} }

func TestAHaltedReplicaVotesAndAcknowledges(t *testing.T) {
	w := newDamageWorld(t, func(o *Options) {
		withoutSnapshots(o)
		o.Limits.HaltedLogBytes = 10_000
	})
	w.damage("tally", 3) // The state machine reads this key when it is restored.
	w.crash(3)
	w.startNode(3)
	w.crash(1)
	w.mustPropose(2, "b")
	if s := w.statusOf(3); s.Damage != raft.Halted {
		t.Fatalf("after a start that could not restore the state machine, the status is %+v, want a halted replica", s)
	}
	if _, err := w.read(3, 2, ReadOptions{Follower: true}); !errors.Is(err, ErrNotLeader) {
		t.Errorf("a read at the halted replica returned %v, want ErrNotLeader", err)
	}
	if err := w.nodes[2].host.Transfer(2, 3); err == nil {
		t.Error("the halted replica is given the leadership")
	}
	var changeErr error
	w.nodes[2].host.ChangeMembership(2, 1 /* epoch */, []raft.Member{{Replica: 3, Node: 3}}, nil, func(err error) { changeErr = err })
	w.run(time.Second)
	if !errors.Is(changeErr, raft.ErrNotCaughtUp) {
		t.Fatalf("removing all undamaged voters returned %v, want ErrNotCaughtUp", changeErr)
	}

	// Hosts that start from now on send snapshots again.
	w.tune = nil
	w.startNode(1)
	w.mustPropose(2, strings.Repeat("x", 20_000))
	w.run(2 * time.Second)
	index := w.mustPropose(2, "c").Index
	w.run(time.Second)
	if w.statusOf(3).Last >= index {
		t.Error("the log of the halted replica grows beyond its limit")
	}
	if err := w.nodes[2].host.Transfer(2, 1); err != nil {
		t.Fatal(err)
	}
	w.waitUntilUndamaged()
	w.waitForAgreement(2, 4)
}

func TestAHaltedReplicaWithTheLongestLogHandsOver(t *testing.T) {
	w := newDamageWorld(t, withoutSnapshots)
	w.crash(2)
	w.damage("#a", 3)
	w.mustPropose(2, "#a")
	w.until("3 halts", func() bool { return w.statusOf(3).Damage == raft.Halted })
	w.crash(1)
	// Hosts that start from now on send snapshots again.
	w.tune = nil
	w.startNode(2)
	w.until("3 is repaired", func() bool { return w.statusOf(3).Damage == raft.Whole })
	w.waitForAgreement(2, 2)
}

func TestNoStateIsReplacedIfAllReplicasAreDamaged(t *testing.T) {
	w := newDamageWorld(t, nil)
	w.damage("#a", 1)
	w.damage("#b", 2, 3)
	w.run(10 * time.Second)
	w.mustPropose(2, "c")
	w.waitForAgreement(2, 2)
	w.mustPropose(2, "#a")
	w.mustPropose(2, "d")
	w.run(10 * time.Second)
	for id, want := range map[raft.NodeID]raft.Damage{1: raft.Halted, 2: raft.Unreadable, 3: raft.Unreadable} {
		if s := w.statusOf(id); s.Damage != want {
			t.Errorf("node %d: want damage %d: %+v", id, want, s)
		}
	}
}

// Without ReplicaSpec.HaltOnDamage, damage stops the whole host.
func TestDamageStopsAHostThatHasNotOptedIn(t *testing.T) {
	var fatal error
	w := newWorld(t, 3, func(o *Options) { o.OnFatal = func(err error) { fatal = err } })
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.nodes[3].states.Damage(raft.ReplicaKey{Group: 2, Replica: 3}, nil, nil)
	w.mustPropose(2, "#a")
	w.until("the host stops", func() bool { return statestore.IsDamage(fatal) })
}

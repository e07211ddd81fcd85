package rsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// wantMembers waits until the status of group 1 at a node lists exactly the given members, and no joining node.
func (w *world) wantMembers(node raft.NodeID, want ...raft.NodeID) {
	w.t.Helper()
	wait.WithinPromise(w.t, time.Second, func() error {
		if s := w.groupAt(node).Status(); !slices.Equal(s.Members, want) || len(s.Joining) > 0 {
			return fmt.Errorf("node %d has the status %+v, want the members %v", node, s, want)
		}
		return nil
	})
}

// wantNoReplica waits until a node has deleted its replica of group 1.
func (w *world) wantNoReplica(node raft.NodeID, limit time.Duration) {
	w.t.Helper()
	wait.WithinPromise(w.t, limit, func() error {
		if records := w.node(node).raft.Recorded(); len(records) > 0 {
			return fmt.Errorf("node %d still has %v", node, records)
		}
		return nil
	})
	_, err := read(w.t.Context(), w.groupAt(node), "k")
	wantError(w.t, err, "", ErrNotMember)
}

// trimEarly keeps so little of the log that lagging members need a snapshot.
func trimEarly(_ raft.NodeID, o *Options) { o.limits.LogKeepBytes = 1 }

func TestAGroupMovesToOtherNodes(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.tune = trimEarly
		w.start(1, 2, 3)
		w.wantAdd(1, 1)
		time.Sleep(3 * time.Second)
		w.start(4, 5) // The founders do not list these nodes as peers.
		w.must(w.groupAt(4).AddMember(w.timeout(callMax), 4))
		w.wantRead(4, 1)
		if got := w.node(4).raft.Stats().SnapshotsInstalled; got != 1 {
			t.Errorf("the new member has installed %d snapshots, want 1", got)
		}
		w.must(w.groupAt(1).AddMember(w.timeout(callMax), 5))
		w.must(w.groupAt(1).AddMember(w.timeout(callMax), 5))
		w.wantMembers(1, 1, 2, 3, 4, 5)
		for _, node := range w.founders {
			w.must(w.groupAt(node).RemoveMember(w.timeout(2*callMax), node))
			w.wantNoReplica(node, 2*upkeepEvery)
		}
		w.wantMembers(4, 4, 5)

		w.kill(1)
		w.start(1) // A removed founder must not found the group again.
		w.wantNoReplica(1, 0 /* limit */)
		w.wantAdd(1, 2)
		w.must(w.groupAt(1).AddMember(w.timeout(callMax), 1))
		w.wantRead(1, 2)
	})
}

func TestAMemberThatWasAwayLearnsOfItsRemoval(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3)
		w.wantAdd(3, 1)
		removeWhileAway := func() {
			w.kill(3)
			w.must(w.groupAt(1).RemoveMember(w.timeout(callMax), 3))
			time.Sleep(time.Second)
			w.start(3)
		}
		removeWhileAway()
		// Add node 3 again before it has noticed its removal.
		w.must(w.groupAt(1).AddMember(w.timeout(upkeepEvery-1), 3))
		w.wantRead(3, 1)
		removeWhileAway()
		w.wantNoReplica(3, 2*upkeepEvery)
		w.wantAdd(3, 2)
	})
}

func TestAMemberThatChecksForItsRemovalKeepsItsReplica(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3)
		leader, follower, _ := w.roles()
		w.wantAdd(follower, 1)
		g := w.groupAt(follower)
		g.checkRemoved(t.Context(), g.local.Load().replica)
		w.kill(leader)
		w.wantRead(follower, 1)
	})
}

func TestChangesThatWouldStopAGroupAreRefused(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3)
		w.roles()
		wantError(t, w.groupAt(1).AddMember(t.Context(), 0), "want 1 to 65535")
		wantError(t, w.groupAt(1).AddMember(w.timeout(time.Second), 9), "node 9 is not connected", context.DeadlineExceeded)
		w.kill(3)
		time.Sleep(time.Second)
		wantError(t, w.groupAt(1).RemoveMember(w.timeout(time.Second), 1), "only 1 of the nodes [2 3] are up")
		w.wantMembers(1, 1, 2, 3)
		w.must(w.groupAt(1).RemoveMember(w.timeout(callMax), 3))
		w.must(w.groupAt(1).RemoveMember(w.timeout(callMax), 2))
		wantError(t, w.groupAt(1).RemoveMember(w.timeout(callMax), 1), "it is the last member")
		w.wantAdd(1, 1)
	})
}

func TestOtherFoundersAreKeptApart(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2)
		w.wantAdd(1, 1)
		w.founders = []raft.NodeID{1, 2, 3, 4}
		w.start(3, 4)
		_, err := add(w.timeout(time.Second), w.groupAt(3), "k")
		if err == nil || errors.Is(err, ErrUnknownOutcome) || w.groupAt(3).Status().Applied != 0 {
			t.Fatalf("a node with other founders takes part in the group: its proposal returned %v, and its status is %+v", err, w.groupAt(3).Status())
		}
		wantError(t, w.groupAt(1).AddMember(w.timeout(time.Second), 4), "other founders: [1 2 3 4]")

		w.kill(1)
		h, err := Open(w.options(1))
		w.must(err)
		defer h.Close()
		_, err = h.Group(1, w.founders, counters)
		wantError(t, err, "founded by other nodes than [1 2 3 4]")
		_, err = h.Group(1, []raft.NodeID{3, 2, 1}, counters)
		w.must(err)
	})
}

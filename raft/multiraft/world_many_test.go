package multiraft

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cputime"
	"github.com/flotilla-kv/flotilla/raft"
)

// manyGroups exceeds the default of Limits.CampaignsMax, the number of campaigns that one worker runs at once. The tests
// below use only even group IDs, so that all groups belong to the same one of a node's two workers.
const manyGroups = 80

// Groups that have lost their majority keep campaigning. However many of them there are, other groups must still be
// able to elect a leader.
func TestGroupsWithoutAMajorityDoNotBlockOtherElections(t *testing.T) {
	w := newWorld(t, 5, nil)
	w.group(2, 2 /* preferred */, 1, 2, 3)
	for i := range raft.GroupID(manyGroups) {
		w.group(10+4*i, 4 /* preferred */, 1, 4, 5)
		w.group(12+4*i, 4 /* preferred */, 3, 4, 5)
	}
	w.mustPropose(2, "before")
	w.run(5 * time.Second)
	w.crash(4)
	w.crash(5)
	w.run(5 * time.Second)
	w.crash(2)
	w.mustPropose(2, "after")
}

// A group cannot elect a leader if only one of its replicas has started, even though all nodes are alive. Such groups
// must not block the elections of others, because the missing replicas may be waiting for a shard map from one of them.
func TestGroupsWithOneStartedReplicaDoNotBlockOtherElections(t *testing.T) {
	w := newWorld(t, 3, nil)
	for i := range raft.GroupID(manyGroups) {
		for node := range raft.NodeID(3) {
			first := raft.Membership{Epoch: 1, Voters: []raft.Member{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}, {Replica: 3, Node: 3}}}
			w.startOn(node+1, ReplicaSpec{Group: 10 + 6*i + 2*raft.GroupID(node), Replica: raft.ReplicaID(node + 1), First: first})
		}
	}
	w.run(5 * time.Second)
	w.group(2, 2 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "it has a leader")
}

// The last remaining node has the longest logs, so only it can lead when another node returns. By then all its groups
// are already campaigning, and all must still win.
func TestManyGroupsElectWhenTheirMajorityReturns(t *testing.T) {
	w := newWorld(t, 3, nil)
	for i := range raft.GroupID(manyGroups) {
		w.group(2+2*i, 3 /* preferred */, 1, 2, 3)
	}
	w.run(5 * time.Second)
	w.crash(2)
	for i := range raft.GroupID(manyGroups) {
		w.mustPropose(2+2*i, "without node 2")
	}
	w.crash(3)
	w.run(5 * time.Second)
	w.startNode(2)
	for i := range raft.GroupID(manyGroups) {
		w.mustPropose(2+2*i, "without node 3")
	}
}

// replace replaces a member with a new replica, which must be on a node that has no replica of the group yet.
func (w *world) replace(g raft.GroupID, oldMember, newMember raft.Member) {
	w.t.Helper()
	w.startOn(newMember.Node, ReplicaSpec{Group: g, Replica: newMember.Replica})
	change := func(description string, learners []raft.Member, newVoters func(current []raft.Member) []raft.Member) {
		w.until(description, func() bool {
			leader := w.nodes[w.leader(g)].host
			s, _ := leader.Status(g)
			var err error
			done := false
			leader.ChangeMembership(g, s.Membership.Epoch, newVoters(slices.Clone(s.Membership.Voters)), learners, func(e error) { err, done = e, true })
			w.until("the change is answered", func() bool { return done })
			return err == nil
		})
	}
	change("a learner joins", []raft.Member{newMember}, func(current []raft.Member) []raft.Member { return current })
	change("the learner replaces the old voter", nil, func(current []raft.Member) []raft.Member {
		return append(slices.DeleteFunc(current, func(m raft.Member) bool { return m == oldMember }), newMember)
	})
	w.run(50 * time.Millisecond)
	if len(w.nodes[oldMember.Node].removed) == 0 {
		w.t.Errorf("replica %d was not told that it is removed", oldMember.Replica)
	}
	w.nodes[oldMember.Node].removed = nil
	if err := w.nodes[oldMember.Node].host.Remove(raft.ReplicaKey{Group: g, Replica: oldMember.Replica}); err != nil {
		w.t.Fatal(err)
	}
	delete(w.nodes[oldMember.Node].machines, g)
}

// A replica that was away during membership changes does not know its new leader. It must still reply to that leader,
// however many members it has seen before.
func TestAReplicaThatOutlivedManyMembersAnswersANewOne(t *testing.T) {
	w := newWorld(t, 5, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	thirdMember := raft.Member{Replica: 3, Node: 3}
	for id := raft.ReplicaID(4); id < 40; id++ {
		next := raft.Member{Replica: id, Node: 7 - thirdMember.Node} // Alternate between nodes 4 and 3.
		w.replace(2, thirdMember, next)
		thirdMember = next
	}
	w.mustPropose(2, "all know")
	w.waitForAgreement(2, 1)
	w.isolate(1)
	w.run(3 * time.Second)
	newcomer := raft.Member{Replica: 40, Node: 5}
	w.replace(2, raft.Member{Replica: 2, Node: 2}, newcomer)
	w.until("the newcomer leads", func() bool {
		leader := w.leader(2)
		if leader != newcomer.Node {
			_ = w.nodes[leader].host.Transfer(2, newcomer.Replica)
			w.run(100 * time.Millisecond)
		}
		return leader == newcomer.Node
	})
	w.heal(1)
	w.crash(thirdMember.Node)
	var err error
	for range 10 {
		if err = w.propose(newcomer.Node, 2, "by replica 1 and the newcomer").Err; err == nil {
			return
		}
		w.run(time.Second)
	}
	t.Errorf("two of three replicas are alive, but no proposal succeeds: %v", err)
}

// A node that returns to thousands of groups needs a snapshot of each. While the snapshots wait, the worker checks
// every log once a second, so that check must be cheap.
func TestManyWaitingSnapshotsAreCheapToCheck(t *testing.T) {
	const groups = 10_000
	s := &snapshotSender{h: &Host{}, marks: map[raft.ReplicaKey]sendMarks{}, closed: true}
	keyOf := func(i int) raft.ReplicaKey { return raft.ReplicaKey{Group: raft.GroupID(2 + i), Replica: 1} }
	for i := range groups {
		s.setMark(keyOf(i), 3, raft.Index(i))
	}
	took := cputime.Measure(func() {
		for i := range groups {
			if got := s.lowestMark(keyOf(i)); got != raft.Index(i) {
				t.Fatalf("lowestMark of group %d returned %d, want the index that was set", i, got)
			}
		}
	})
	// It normally takes about 1 ms.
	if took > 300*time.Millisecond {
		t.Errorf("checking %d logs took %v", groups, took)
	}
}

// deadNodes is a Transport that reports all other nodes as dead.
type deadNodes struct{ Transport }

func (deadNodes) Alive(raft.NodeID) bool { return false }

// Queuing snapshots for a dead node must be cheap too, because the logs of thousands of groups may be compacted while
// the node is away.
func TestManySnapshotsForADeadNodeAreCheapToQueue(t *testing.T) {
	opts := Options{Self: 1, Transport: deadNodes{}, Clock: time.Now, Go: func(func()) { t.Error("a snapshot for a dead node was started") }}
	took := cputime.Measure(func() {
		s := newSnapshotSender(&Host{opts: opts})
		for i := range 10_000 {
			s.enqueue(&replica{key: raft.ReplicaKey{Group: raft.GroupID(2 + i), Replica: 1}}, raft.Member{Replica: 3, Node: 3}, false /* forRepair */)
		}
	})
	// It normally takes about 3 ms.
	if took > 300*time.Millisecond {
		t.Errorf("queuing 10,000 snapshots took %v", took)
	}
}

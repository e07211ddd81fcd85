package multiraft

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// TestAGroupIsRecoveredFromOneReplica checks that a group continues with the data of its only surviving replica, also
// after a restart. It must accept new members, and ignore lost replicas that come back.
func TestAGroupIsRecoveredFromOneReplica(t *testing.T) {
	w := newWorld(t, 4, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	w.waitForAgreement(2, 1)
	w.crash(1)
	w.crash(2)
	w.run(5 * time.Second)
	survivorLeads := func() bool {
		s, _ := w.nodes[3].host.Status(2)
		return s.Role == raft.Leader
	}
	propose := func(command string) {
		t.Helper()
		w.until("the survivor leads", survivorLeads)
		if res := w.propose(3, 2, command); res.Err != nil {
			t.Fatal(res.Err)
		}
	}
	if survivorLeads() {
		t.Fatal("a minority has a leader")
	}
	key := raft.ReplicaKey{Group: 2, Replica: 3}
	// Repeating the call is harmless.
	for range 2 {
		if err := w.nodes[3].host.Recover(key, 1000 /* epoch */, 10 /* floor */); err != nil {
			t.Fatal(err)
		}
	}
	propose("b")
	w.crash(3)
	w.startNode(3)
	propose("c")

	// Replicas 1 and 2 are a majority of the old membership.
	w.startNode(1)
	w.startNode(2)
	w.run(10 * time.Second)
	s, _ := w.nodes[3].host.Status(2)
	if s.Role != raft.Leader || s.Membership.Epoch != 1000 || len(s.Membership.Voters) != 1 {
		t.Fatalf("the lost replicas have affected the survivor: %+v", s)
	}
	w.crash(1)
	w.crash(2)

	newcomer := raft.Member{Replica: 14, Node: 4}
	w.startOn(4, ReplicaSpec{Group: 2, Replica: 14})
	done := false
	w.nodes[3].host.ChangeMembership(2, 1000 /* epoch */, []raft.Member{{Replica: 3, Node: 3}}, []raft.Member{newcomer}, func(err error) {
		done = true
		if err != nil {
			t.Error(err)
		}
	})
	w.until("the learner is a member", func() bool { return done })
	propose("d")
	w.until("the learner has applied all commands", func() bool {
		tally := w.nodes[4].machines[2]
		return tally != nil && tally.count == 4
	})
}

// TestASurvivorRefusesASnapshotFromLostReplicas checks that the survivor of a recovery refuses a snapshot from the lost
// replicas. The snapshot is sent when the partition heals, and has a later term.
func TestASurvivorRefusesASnapshotFromLostReplicas(t *testing.T) {
	w := newWorld(t, 3, func(o *Options) { o.Limits.LogKeepBytes = 1 })
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "first")
	w.isolate(3)
	for i := range 30 {
		w.mustPropose(2, fmt.Sprintf("k%d=%d", i, i))
	}
	w.run(3 * time.Second)
	// Transfer the leadership back and forth, to raise the term.
	for range 6 {
		if err := w.nodes[w.leader(2)].host.Transfer(2, 0 /* any voter */); err != nil {
			t.Fatal(err)
		}
		w.run(2 * time.Second)
	}
	key := raft.ReplicaKey{Group: 2, Replica: 3}
	if err := w.nodes[3].host.Recover(key, 1000 /* epoch */, 10 /* floor */); err != nil {
		t.Fatal(err)
	}
	w.until("the survivor leads", func() bool { s, _ := w.nodes[3].host.Status(2); return s.Role == raft.Leader })
	if res := w.propose(3, 2, "acknowledged by the survivor"); res.Err != nil {
		t.Fatal(res.Err)
	}
	w.heal(3)
	w.run(10 * time.Second)
	w.crash(3)
	w.startNode(3)
	w.run(5 * time.Second)
	s, _ := w.nodes[3].host.Status(2)
	if n := w.nodes[3].host.Stats().SnapshotsInstalled; n > 0 || s.Membership.Epoch != 1000 || s.Role != raft.Leader {
		t.Fatalf("the survivor has installed %d snapshots and has the status %+v; want no snapshot, and a leader at epoch 1000", n, s)
	}
}

package raft_test

import (
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// TestRecover checks that the last of three replicas continues alone with its whole log, ignores the other two, and
// accepts new members.
func TestRecover(t *testing.T) {
	g := newLedGroup(t, 3)
	g.propose(1, "a")
	// Drop all replies to the leader, so that the next entry is replicated but not committed.
	g.blocked[[2]raft.ReplicaID{3, 1}] = true
	g.blocked[[2]raft.ReplicaID{2, 1}] = true
	last := g.propose(1, "b")
	if c := g.core(3).Status().Commit; c >= last {
		t.Fatalf("entry %d is committed already: the test needs one that is not", c)
	}
	g.crash(1)
	g.crash(2)
	g.must(g.core(3).Recover(1<<20 /* epoch */, 4 /* floor */))
	if sent := takeMessages[*raft.RequestVote](g, 3); len(sent) > 0 {
		t.Errorf("the survivor asks lost replicas for votes: %+v", sent)
	}
	g.settle()
	s := g.core(3).Status()
	if s.Role != raft.Leader || s.Commit < last+2 {
		t.Fatalf("after the recovery the status is %+v, want a leader that has committed its whole log", s)
	}
	if m := g.core(3).Membership(); m.Epoch != 1<<20 || len(m.Voters) != 1 || m.Voters[0].Replica != 3 || m.Joint() {
		t.Fatalf("the members are %+v, want replica 3 as the only voter, with the new epoch", m)
	}
	g.must(g.core(3).Recover(1<<20 /* epoch */, 4 /* floor */)) // Repeating the call is harmless.
	g.propose(3, "c")

	term := s.Term
	for _, body := range []raft.Body{
		&raft.AppendEntries{PrevLogIndex: 1, PrevLogTerm: 1, Entries: entries(2, term+5)},
		&raft.RequestVote{Transfer: true, LastLogIndex: 1000, LastLogTerm: term + 4},
		&raft.InstallSnapshot{Snapshot: raft.SnapshotMark{Index: 1000, Term: term + 4, Membership: raft.Membership{Epoch: 9, Voters: members(1, 2, 3)}}},
	} {
		if err := g.core(3).Step(raft.Message{Group: g.core(3).Status().Group, From: 2, To: 3, Term: term + 5, Body: body}); !errors.Is(err, raft.ErrUnknownReplica) {
			t.Errorf("Step returned %[2]v for a %[1]T from a lost replica, want ErrUnknownReplica", body, err)
		}
	}
	if s := g.core(3).Status(); s.Role != raft.Leader || s.Term != term {
		t.Fatalf("a message of a lost replica changed the survivor: %+v", s)
	}

	g.add(members(4)[0], raft.Membership{})
	_, _, err := g.core(3).ProposeMembership(members(3), members(4))
	g.must(err)
	g.settle()
	_, _, err = g.core(3).ProposeMembership(members(3, 4), nil)
	g.must(err)
	g.settle()
	if m := g.core(4).Membership(); len(m.Voters) != 2 || m.Floor != 4 {
		t.Fatalf("the new replica's members are %+v, want two voters and floor 4", m)
	}
	if err := g.core(4).Step(raft.Message{Group: g.core(3).Status().Group, From: 1, To: 4, Term: term + 5, Body: &raft.RequestVote{LastLogIndex: 1000, LastLogTerm: term + 4}}); !errors.Is(err, raft.ErrUnknownReplica) {
		t.Errorf("the new replica accepts a message of a lost one: %v", err)
	}
}

// TestRecoverCompletesAfterARestart checks that a recovery continues from its persisted state after a restart.
func TestRecoverCompletesAfterARestart(t *testing.T) {
	g := newLedGroup(t, 3)
	last := g.propose(1, "a")
	g.crash(1)
	g.crash(2)
	g.must(g.core(3).Recover(7 /* epoch */, 4 /* floor */))
	g.turn()
	g.must(g.replica(3).Persist(g.replica(3).Unsynced()))
	g.replica(3).Outbox = nil
	g.crash(3)
	g.start(3)
	for range 4 * electionTicks {
		g.tick(3, 1)
		g.settle()
	}
	if s := g.core(3).Status(); s.Role != raft.Leader || s.Commit <= last || g.core(3).Membership().Epoch != 7 {
		t.Fatalf("after the restart the status is %+v and the membership %+v, want a leader with epoch 7 that has committed its whole log", s, g.core(3).Membership())
	}
	g.propose(3, "b")
}

// TestRecoverRefuses checks which arguments Recover refuses.
func TestRecoverRefuses(t *testing.T) {
	g := newLedGroup(t, 3)
	g.add(members(4)[0], raft.Membership{})
	for _, c := range []struct {
		name  string
		id    raft.ReplicaID
		epoch uint64
		floor raft.ReplicaID
	}{
		{"an epoch that has passed", 3, 1, 4},
		{"a floor that is not above the replica's ID", 3, 9, 3},
		{"a replica that knows no members", 4, 9, 5},
	} {
		if err := g.core(c.id).Recover(c.epoch, c.floor); !errors.Is(err, raft.ErrMembership) {
			t.Errorf("%s: Recover returned %v, want ErrMembership", c.name, err)
		}
	}
	if s := g.core(3).Status(); s.Role != raft.Follower || s.Term != 1 {
		t.Errorf("a refusal changed something: %+v", s)
	}
}

// TestTheSurvivorCanBeRemoved checks that the survivor of a recovery can later be removed from the group. The new members
// accept its messages until then, and one of them takes over as leader.
func TestTheSurvivorCanBeRemoved(t *testing.T) {
	g := newLedGroup(t, 3)
	g.propose(1, "a")
	g.crash(1)
	g.crash(2)
	g.must(g.core(3).Recover(1<<20 /* epoch */, 4 /* floor */))
	g.settle()
	for id := raft.ReplicaID(4); id <= 6; id++ {
		g.add(members(id)[0], raft.Membership{})
	}
	_, _, err := g.core(3).ProposeMembership(members(3), members(4, 5, 6))
	g.must(err)
	g.settle()
	_, _, err = g.core(3).ProposeMembership(members(4, 5, 6), nil)
	g.must(err)
	g.settle()
	leaders := 0
	for id := raft.ReplicaID(4); id <= 6; id++ {
		if g.core(id).Role() == raft.Leader {
			leaders++
		}
	}
	if leaders != 1 {
		t.Errorf("%d of the new replicas are leaders, want 1", leaders)
	}
}

// TestRecoverOfACutLog checks that Recover works on a log that has lost its end. It must also work after a restart,
// when the store still reports the replica as suspect.
func TestRecoverOfACutLog(t *testing.T) {
	g := newLedGroup(t, 3)
	g.propose(1, "a")
	g.crash(1)
	g.crash(2)
	for range 2 {
		g.crash(3)
		g.replica(3).Suspect = true
		g.start(3)
		g.tick(3, 3*electionTicks)
		g.settle()
		if s := g.core(3).Status(); s.Role == raft.Leader || !s.Suspect {
			t.Fatalf("without Recover the replica is %+v, want it suspect and not the leader", s)
		}
		g.must(g.core(3).Recover(1<<20 /* epoch */, 4 /* floor */))
		g.settle()
		if s := g.core(3).Status(); s.Role != raft.Leader || s.Suspect {
			t.Fatalf("after Recover the replica is %+v, want a leader that is not suspect", s)
		}
	}
	g.propose(3, "b")
}

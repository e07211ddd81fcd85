package raft_test

import (
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// newGroupWithLostEntry returns a group in which replicas 1 (the leader) and 2 have committed
// entry 2 and replica 3 has never seen it. Then replica 2 loses the entry from
// its disk.
func newGroupWithLostEntry(t *testing.T) *group {
	t.Helper()
	g := newLedGroup(t, 3)
	g.isolate(3)
	g.propose(1, "a")
	g.crash(2)
	g.replica(2).Disk.Cut(1 /* entries */)
	g.replica(2).Suspect = true
	g.checker.Cuts++
	g.start(2)
	return g
}

// A suspect replica, whose log may have lost entries, neither votes nor
// campaigns. So no leader can be elected while replica 1, the only one that
// still has entry 2, is down.
func TestSuspectDoesNotVote(t *testing.T) {
	g := newGroupWithLostEntry(t)
	g.crash(1)
	g.heal()
	for range 5 * electionTicks {
		g.tick(2, 1)
		g.tick(3, 1)
		g.settle()
	}
	if g.core(2).Role() != raft.Follower || g.core(3).Role() == raft.Leader {
		t.Errorf("replicas 2 and 3 are %v and %v, want a follower and no leader", g.core(2).Role(), g.core(3).Role())
	}
}

// The replies of a suspect replica do not count for commitment, reads or
// check-quorum.
func TestSuspectDoesNotCount(t *testing.T) {
	g := newGroupWithLostEntry(t)
	i, _, err := g.core(1).Propose([]byte("b"))
	g.must(err)
	g.must(g.core(1).ReadIndex(1))
	for range 3 {
		g.tick(1, 1)
		g.settle()
	}
	if s := g.core(2).Status(); s.Last != i || !s.Suspect {
		t.Fatalf("the suspect replica did not get the entries, or is trusted too early: %+v", s)
	}
	if c := g.core(1).CommitIndex(); c >= i {
		t.Errorf("entry %d is committed by counting a suspect replica", c)
	}
	// The leader's own durable write makes it recompute the commit index.
	g.propose(1, "c")
	if c := g.core(1).CommitIndex(); c >= i {
		t.Errorf("entry %d is committed by counting a suspect replica later", c)
	}
	if len(g.replica(1).Reads) != 0 {
		t.Error("a read is confirmed by a suspect replica")
	}
	for range 2 * electionTicks {
		g.tick(1, 1)
		g.settle()
	}
	if g.core(1).Role() == raft.Leader {
		t.Error("a leader keeps its leadership because of a suspect replica")
	}
}

// A follower's read request counts as its confirmation of the leadership. That does not hold for a suspect follower,
// whose read waits until another replica has confirmed a round.
func TestSuspectDoesNotConfirmItsRead(t *testing.T) {
	g := newGroupWithLostEntry(t)
	g.tick(1, 1)
	g.settle() // The leader learns that replica 2 is suspect.
	g.replica(1).Outbox = g.step(2, 1, 1, &raft.ReadIndexRequest{ID: 7})
	if replies := takeMessages[*raft.ReadIndexReply](g, 1); len(replies) > 0 {
		t.Errorf("the leader and a suspect replica alone confirmed %+v", replies[0].Body)
	}
}

// A suspect replica is trusted again once it has durably caught up with a leader that other replicas have confirmed in
// the meantime.
func TestSuspectIsTrustedWhenWhole(t *testing.T) {
	g := newGroupWithLostEntry(t)
	g.heal()
	for n := 0; g.core(2).Suspect(); n++ {
		if n > 20 {
			t.Fatal("the replica is still suspect after its log was repaired")
		}
		g.tick(1, 1)
		g.turn()
		for _, m := range g.replica(1).Outbox {
			g.deliver(m)
		}
		g.replica(1).Outbox = nil
		if last := g.replica(2).Disk.LastIndex(); !g.core(2).Suspect() && last < 2 {
			t.Fatalf("trusted although its log on disk ends at %d", last)
		}
		// Everything makes progress except the suspect replica's disk, which stalls for the first rounds.
		for _, r := range g.replicas {
			if r.Member.Replica != 2 || n > 10 {
				g.must(r.Persist(r.Unsynced()))
			}
			for _, m := range r.Outbox {
				g.deliver(m)
			}
			r.Outbox = nil
		}
	}
	if i := g.propose(1, "b"); g.replica(2).Machine.Applied != i {
		t.Errorf("the repaired replica has applied only through %d", g.replica(2).Machine.Applied)
	}
	g.crash(1)
	g.elect(2)
}

// The leader tells a suspect replica its last index, even if that is not committed. The replica may have acknowledged
// all of these entries before it lost them, and such an acknowledgement may still arrive.
func TestSuspectReceivesTheLastIndex(t *testing.T) {
	g := newLedGroup(t, 3)
	last, _, err := g.core(1).Propose([]byte("uncommitted"))
	g.must(err)
	g.turn()
	g.must(g.replica(1).Persist(1))
	g.replica(1).Outbox = nil
	// The top bit of the ID marks the request of a suspect replica.
	g.must(g.core(1).Step(messageFrom2To1(1, &raft.ReadIndexRequest{ID: 1<<63 | 5})))
	g.turn()
	round := takeMessages[*raft.AppendEntries](g, 1)[0].Body.(*raft.AppendEntries).ReadRound
	out := g.step(3, 1, 1, &raft.AppendEntriesReply{Success: true, MatchIndex: 1, ReadRound: round})
	if b := onlyReply[*raft.ReadIndexReply](g, out); b.Index != last {
		t.Errorf("the leader's answer is %d, but its log ends at %d", b.Index, last)
	}
}

// TestSuspectThatIsCutAgain lets a suspect replica lose acknowledged entries a second time, before the leader learns
// that its log was repaired. The leader must accept the replica's rejection and send the log from the start.
func TestSuspectThatIsCutAgain(t *testing.T) {
	g := newGroupWithLostEntry(t)
	i := g.propose(1, "b")
	g.tick(1, 1)
	g.settle() // Replica 2 acknowledges the entry while it is suspect.
	g.crash(2)
	g.replica(2).Disk.Cut(20 /* entries */)
	g.replica(2).Suspect = true
	g.start(2)
	for range 5 {
		g.tick(1, 1)
		g.settle()
	}
	if s := g.core(2).Status(); s.Last < i {
		t.Errorf("the replica did not catch up again: its log ends at %d of %d", s.Last, i)
	}
}

// A replica may not notice at startup that its log has lost entries. It finds out when the leader reports what it had
// acknowledged, and Step returns ErrLogCut. A replica that is already suspect gets no such error.
func TestALogThatIsCutUnnoticed(t *testing.T) {
	g := newLedGroup(t, 3)
	g.isolate(3)
	g.propose(1, "a")
	last := g.core(2).Status().Last
	heartbeat := func(acknowledged raft.Index) error {
		return g.core(2).Step(raft.Message{Group: g.core(2).Status().Group, From: 1, To: 2, Term: g.core(1).Term(), Body: &raft.AppendEntries{Acknowledged: acknowledged}})
	}
	if err := heartbeat(last); err != nil {
		t.Errorf("with a complete log, Step returned %v, want no error", err)
	}
	if err := heartbeat(last + 1); !errors.Is(err, raft.ErrLogCut) {
		t.Errorf("with a missing entry, Step returned %v, want ErrLogCut", err)
	}
	g = newGroupWithLostEntry(t)
	if err := heartbeat(last); err != nil {
		t.Errorf("with a suspect replica, Step returned %v, want no error", err)
	}
}

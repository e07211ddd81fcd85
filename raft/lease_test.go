package raft_test

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// newLeasedGroup returns a group with lease reads, whose leader holds a lease.
func newLeasedGroup(t *testing.T) *group {
	t.Helper()
	g := newIdleGroup(t, 3)
	g.options.LeaseReads = true
	for id := raft.ReplicaID(1); id <= 3; id++ {
		g.crash(id)
		g.start(id)
		// After a start, a replica grants no vote for one election timeout.
		g.tick(id, electionTicks)
	}
	for _, r := range g.replicas {
		r.Outbox = nil
	}
	g.core(1).Campaign()
	g.settle()
	g.tick(1, 1)
	g.settle()
	if _, ok := g.core(1).LeaseRead(); !ok {
		t.Fatal("no lease after a confirmed heartbeat")
	}
	return g
}

// A lease must end before the followers may vote again. It counts from when the heartbeat was sent, not from when the
// reply arrived.
func TestLeaseEnds(t *testing.T) {
	g := newLeasedGroup(t)
	g.isolate(1)
	for n := 1; ; n++ {
		g.tick(1, 1)
		if _, ok := g.core(1).LeaseRead(); !ok {
			break
		}
		if n >= electionTicks-2 {
			t.Fatalf("lease still held %d ticks after its heartbeat, but followers may vote again after %d ticks", n, electionTicks)
		}
	}

	g = newLeasedGroup(t)
	g.tick(1, 1)
	heartbeats := takeMessages[*raft.AppendEntries](g, 1)
	// Let three ticks pass without replies, and then deliver the first heartbeat late.
	for range 3 {
		g.tick(1, 1)
		g.replica(1).Outbox = nil
	}
	g.deliver(heartbeats[0])
	g.settle()
	g.tick(1, 1)
	if _, ok := g.core(1).LeaseRead(); ok {
		t.Error("the lease counts from the reply, not from the heartbeat")
	}
}

// A replica that has heard from the leader promises to grant no vote for an
// election timeout. It keeps that promise even after LeaderLost has reported
// the leader as dead, and across a restart.
func TestPromiseOutlivesSuspicionAndRestart(t *testing.T) {
	g := newLeasedGroup(t)
	grantsVote := func() bool {
		return onlyReply[*raft.RequestVoteReply](g, g.step(3, 2, 7, &raft.RequestVote{LastLogIndex: 99, LastLogTerm: 6})).Granted
	}
	g.core(2).LeaderLost()
	if grantsVote() {
		t.Error("a vote was granted during the promise, because the replica thought that the leader was gone")
	}
	g.core(2).Campaign()
	if role := g.core(2).Role(); role != raft.Follower {
		t.Errorf("the replica became a %v while its promise not to vote still held", role)
	}
	g.crash(2)
	g.start(2)
	if grantsVote() {
		t.Error("a vote was granted too early after a restart")
	}
	g.tick(2, electionTicks)
	if !grantsVote() {
		t.Error("no vote was granted after the end of the promise")
	}
}

// A transfer ends the lease for the rest of the term, because the TimeoutNow may
// arrive long after the transfer was given up.
func TestTransferDropsLease(t *testing.T) {
	g := newLeasedGroup(t)
	g.must(g.core(1).TransferLeadership(2))
	g.turn()
	takeMessages[*raft.TimeoutNow](g, 1)
	if _, ok := g.core(1).LeaseRead(); ok {
		t.Error("the leader has a lease during a transfer")
	}
	for range 2 * electionTicks {
		g.tick(1, 1)
		g.settle()
	}
	if _, ok := g.core(1).LeaseRead(); ok || g.core(1).Role() != raft.Leader {
		t.Error("the leader has a lease again in the same term")
	}
}

// A sleeping leader has no lease, and neither has one that just woke up: there
// were no ticks, but time has passed.
func TestSleepDropsLease(t *testing.T) {
	g := newLeasedGroup(t)
	g.sleep(1)
	if _, ok := g.core(1).LeaseRead(); ok {
		t.Error("a sleeping leader has a lease")
	}
	g.core(1).Wake()
	if _, ok := g.core(1).LeaseRead(); ok {
		t.Error("a leader has a lease right after it woke up")
	}
}

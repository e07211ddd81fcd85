package raft_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/rafttest"
)

// Each test quotes the sentence of the Raft paper, or of Ongaro's thesis, that it verifies. The numbers are sections.
//
// The tests use these helpers from group_test.go:
//
//	g.step(from, to, term, body)             delivers one message and returns the replies
//	g.tick(replica, n)                       ticks a replica n times
//	entries(firstIndex, terms...)            returns one entry for each term
//	g.fillLog(replica, terms...)             gives a replica a log with one entry for each term
//	newGroupWithLog(t, n, replica, terms...) returns a group of n replicas, one of which has such a log

// 5.1: "If one server's current term is smaller than the other's, then it
// updates its current term to the larger value. If a candidate or leader
// discovers that its term is out of date, it immediately reverts to follower
// state."
func TestLaterTermMakesFollower(t *testing.T) {
	for name, body := range map[string]raft.Body{
		"append":      &raft.AppendEntries{},
		"appendReply": &raft.AppendEntriesReply{},
		"voteReply":   &raft.RequestVoteReply{},
		"readReply":   &raft.ReadIndexReply{},
	} {
		for _, role := range []raft.Role{raft.Follower, raft.PreCandidate, raft.Candidate, raft.Leader} {
			t.Run(name+"/"+role.String(), func(t *testing.T) {
				g := newIdleGroup(t, 3)
				moveToRole(g, role)
				g.step(2, 1, 9, body)
				if s := g.core(1).Status(); s.Term != 9 || s.Role != raft.Follower {
					t.Errorf("replica is %v in term %d, want follower in term 9", s.Role, s.Term)
				}
				if g.replica(1).Disk.Hard.Term != 9 {
					t.Errorf("the disk has term %d, want the new one", g.replica(1).Disk.Hard.Term)
				}
			})
		}
	}
}

// moveToRole moves replica 1 of a new group into the given role.
func moveToRole(g *group, role raft.Role) {
	g.t.Helper()
	switch role {
	case raft.PreCandidate:
		g.core(1).Campaign()
		g.turn()
	case raft.Candidate:
		g.core(1).Campaign()
		g.turn()
		g.step(2, 1, 1, &raft.RequestVoteReply{PreVote: true, Granted: true})
	case raft.Leader:
		g.elect(1)
	}
	if g.core(1).Role() != role {
		g.t.Fatalf("replica 1 is %v, want %v", g.core(1).Role(), role)
	}
}

// 5.1: "If a server receives a request with a stale term number, it rejects
// the request."
func TestRejectStaleTerm(t *testing.T) {
	g := newGroupWithLog(t, 3, 1 /* replica */, 1, 2, 3)
	before := g.core(1).Status()
	out := g.step(2, 1, 2, &raft.AppendEntries{PrevLogIndex: 2, PrevLogTerm: 2, Entries: entries(3, 2), LeaderCommit: 3})
	if b := onlyReply[*raft.AppendEntriesReply](g, out); b.Success || out[0].Term != 3 {
		t.Errorf("reply to a stale AppendEntries: %+v in term %d", b, out[0].Term)
	}
	out = g.step(2, 1, 2, &raft.RequestVote{LastLogIndex: 9, LastLogTerm: 9})
	if b := onlyReply[*raft.RequestVoteReply](g, out); b.Granted || out[0].Term != 3 {
		t.Errorf("reply to a stale RequestVote: %+v in term %d", b, out[0].Term)
	}
	if after := g.core(1).Status(); after.Last != before.Last || after.Commit != before.Commit || after.Vote != before.Vote {
		t.Errorf("a stale request changed the replica from %+v to %+v", before, after)
	}
}

// 5.2: "When servers start up, they begin as followers."
func TestStartAsFollower(t *testing.T) {
	g := newLedGroup(t, 3)
	g.crash(1)
	g.start(1)
	if role := g.core(1).Role(); role != raft.Follower {
		t.Errorf("replica starts as %v, want follower", role)
	}
}

// 5.2: "Leaders send periodic heartbeats (AppendEntries RPCs that carry no log
// entries) to all followers in order to maintain their authority."
func TestLeaderHeartbeats(t *testing.T) {
	g := newLedGroup(t, 3)
	for range 3 {
		g.tick(1, 1)
		heartbeats := takeMessages[*raft.AppendEntries](g, 1)
		if len(heartbeats) != 2 {
			t.Fatalf("leader sent %d heartbeats, want one to each follower", len(heartbeats))
		}
		for _, m := range heartbeats {
			if b := m.Body.(*raft.AppendEntries); len(b.Entries) != 0 || b.PrevLogIndex != 1 {
				t.Errorf("heartbeat to %d: %+v", m.To, b)
			}
		}
	}
}

// 5.2: "If a follower receives no communication over a period of time called the election timeout, then it assumes
// there is no viable leader and begins an election." With pre-vote (thesis 9.6), it first asks for pre-votes and keeps
// its term.
func TestTimeoutBeginsElection(t *testing.T) {
	g := newIdleGroup(t, 3)
	g.tick(1, electionTicks-1)
	if n := len(g.replica(1).Outbox); n != 0 {
		t.Fatalf("%d messages before the election timeout, want none", n)
	}
	g.tick(1, 1)
	requests := takeMessages[*raft.RequestVote](g, 1)
	if len(requests) != 2 || !requests[0].Body.(*raft.RequestVote).PreVote || requests[0].Term != 1 || g.core(1).Term() != 0 {
		t.Fatalf("after the timeout the replica sends %+v in term %d, want two pre-votes for term 1 and no new term", requests, g.core(1).Term())
	}
}

// 5.2: "a follower increments its current term and transitions to candidate
// state. It then votes for itself and issues RequestVote RPCs in parallel to
// each of the other servers in the cluster."
func TestCandidateAsksAll(t *testing.T) {
	g := newIdleGroup(t, 5)
	g.core(1).Campaign()
	g.turn()
	for id := raft.ReplicaID(2); id <= 3; id++ {
		g.must(g.core(1).Step(raft.Message{Group: rafttest.Group, From: id, To: 1, Term: 1, Body: &raft.RequestVoteReply{PreVote: true, Granted: true}}))
	}
	g.turn()
	if s := g.core(1).Status(); s.Role != raft.Candidate || s.Term != 1 || s.Vote != 1 {
		t.Fatalf("after winning the pre-vote the status is %+v, want a candidate of term 1 that has voted for itself", s)
	}
	takeMessages[*raft.RequestVote](g, 1)
	g.must(g.replica(1).Persist(g.replica(1).Unsynced()))
	if requests := takeMessages[*raft.RequestVote](g, 1); len(requests) != 4 {
		t.Errorf("the candidate asks %d replicas for votes, want all others", len(requests))
	}
}

// Figure 2: persistent state is "updated on stable storage before responding to
// RPCs". No vote is requested or granted before term and vote are on disk.
func TestVoteIsDurableFirst(t *testing.T) {
	g := newIdleGroup(t, 3)
	g.core(1).Campaign()
	g.turn()
	takeMessages[*raft.RequestVote](g, 1)
	g.must(g.core(1).Step(raft.Message{Group: rafttest.Group, From: 2, To: 1, Term: 1, Body: &raft.RequestVoteReply{PreVote: true, Granted: true}}))
	g.turn()
	if out := g.replica(1).Outbox; len(out) != 0 {
		t.Errorf("the candidate sends %+v before its own vote is durable", out)
	}
	g.must(g.replica(1).Persist(g.replica(1).Unsynced()))
	if requests := takeMessages[*raft.RequestVote](g, 1); len(requests) != 2 {
		t.Errorf("got %d requests for votes after its own vote is durable, want 2", len(requests))
	}
	g.must(g.core(2).Step(raft.Message{Group: rafttest.Group, From: 1, To: 2, Term: 1, Body: &raft.RequestVote{}}))
	g.turn()
	if out := g.replica(2).Outbox; len(out) != 0 {
		t.Errorf("the voter replies %+v before its vote is durable", out)
	}
	g.must(g.replica(2).Persist(1))
	if out := g.replica(2).Outbox; len(out) != 1 || !out[0].Body.(*raft.RequestVoteReply).Granted {
		t.Errorf("the voter replies %+v, want one granted vote", out)
	}
}

// 5.2: "A candidate wins an election if it receives votes from a majority of
// the servers in the full cluster for the same term."
func TestMajorityWins(t *testing.T) {
	for _, c := range []struct {
		// n is the number of voters. granted counts the votes other than the candidate's own.
		n, granted int
		wins       bool
	}{
		{n: 1, granted: 0, wins: true},
		{n: 2, granted: 0, wins: false},
		{n: 2, granted: 1, wins: true},
		{n: 3, granted: 0, wins: false},
		{n: 3, granted: 1, wins: true},
		{n: 4, granted: 1, wins: false},
		{n: 4, granted: 2, wins: true},
		{n: 5, granted: 1, wins: false},
		{n: 5, granted: 2, wins: true},
	} {
		g := newIdleGroup(t, c.n)
		g.core(1).Campaign()
		g.turn()
		for id := raft.ReplicaID(2); int(id) <= c.n; id++ {
			g.step(id, 1, 1, &raft.RequestVoteReply{PreVote: true, Granted: true})
		}
		g.must(g.replica(1).Persist(g.replica(1).Unsynced()))
		for id := raft.ReplicaID(2); int(id) < 2+c.granted; id++ {
			g.step(id, 1, 1, &raft.RequestVoteReply{Granted: true})
			g.step(id, 1, 1, &raft.RequestVoteReply{Granted: true}) // A repeated vote counts only once.
		}
		if got := g.core(1).Role() == raft.Leader; got != c.wins {
			t.Errorf("with %d of %d other votes, the candidate won: %v, want %v", c.granted, c.n-1, got, c.wins)
		}
	}
}

// 5.2: "Each server will vote for at most one candidate in a given term, on a first-come-first-served basis". This also
// holds across restarts.
func TestOneVotePerTerm(t *testing.T) {
	g := newIdleGroup(t, 3)
	vote := func(from raft.ReplicaID) bool {
		return onlyReply[*raft.RequestVoteReply](g, g.step(from, 1, 5, &raft.RequestVote{LastLogIndex: 1, LastLogTerm: 1})).Granted
	}
	if !vote(2) || vote(3) || !vote(2) {
		t.Error("votes are not first come, first served")
	}
	g.crash(1)
	g.start(1)
	if vote(3) {
		t.Error("the replica votes for a second candidate after a restart")
	}
	if !vote(2) {
		t.Error("its own vote is forgotten after a restart")
	}
}

// 5.2: "If the leader's term is at least as large as the candidate's current
// term, then the candidate recognizes the leader as legitimate and returns to
// follower state. If the term in the RPC is smaller than the candidate's
// current term, then the candidate rejects the RPC and continues in candidate
// state."
func TestCandidateMeetsLeader(t *testing.T) {
	g := newIdleGroup(t, 3)
	moveToRole(g, raft.Candidate)
	g.step(2, 1, 1, &raft.AppendEntries{})
	if s := g.core(1).Status(); s.Role != raft.Follower || s.Leader != 2 {
		t.Errorf("after AppendEntries of its own term, the replica is %v with leader %d, want follower with leader 2", s.Role, s.Leader)
	}
	g = newGroupWithLog(t, 3, 1 /* replica */, 4)
	g.core(1).Campaign()
	g.turn()
	g.step(2, 1, 5, &raft.RequestVoteReply{PreVote: true, Granted: true})
	g.step(2, 1, 4, &raft.AppendEntries{})
	if s := g.core(1).Status(); s.Role != raft.Candidate {
		t.Errorf("after AppendEntries of an older term: %v, want candidate", s.Role)
	}
}

// 5.2: "election timeouts are chosen randomly from a fixed interval".
func TestTimeoutsAreRandom(t *testing.T) {
	seen := map[int]bool{}
	for k := range electionTicks {
		g := newIdleGroup(t, 3)
		g.random = func(n int) int { return k % n }
		g.crash(1)
		g.start(1)
		n := 0
		for ; g.core(1).Role() == raft.Follower; n++ {
			g.tick(1, 1)
		}
		if n < electionTicks || n >= 2*electionTicks {
			t.Errorf("election timeout of %d ticks is out of range", n)
		}
		seen[n] = true
	}
	if len(seen) != electionTicks {
		t.Errorf("only %d different election timeouts", len(seen))
	}
}

// 5.3: "The leader appends the command to its log as a new entry, then issues
// AppendEntries RPCs in parallel to each of the other servers". It does not wait
// for its own disk.
func TestLeaderReplicatesInParallel(t *testing.T) {
	g := newLedGroup(t, 3)
	g.propose(1, "a")
	i, _, err := g.core(1).Propose([]byte("b"))
	g.must(err)
	g.turn()
	sent := takeMessages[*raft.AppendEntries](g, 1)
	if len(sent) != 2 || g.replica(1).Unsynced() != 1 {
		t.Fatalf("the leader sent %d messages with %d writes in progress, want 2 and 1", len(sent), g.replica(1).Unsynced())
	}
	for _, m := range sent {
		if b := m.Body.(*raft.AppendEntries); len(b.Entries) != 1 || b.Entries[0].Index != i || string(b.Entries[0].Data) != "b" {
			t.Errorf("the message to replica %d is %+v, want only the new entry", m.To, b)
		}
	}
}

// 5.3: "A log entry is committed once the leader that created the entry has replicated it on a majority of the
// servers." The leader's own copy counts only when it is durable.
func TestCommitByMajority(t *testing.T) {
	g := newLedGroup(t, 3)
	i, _, err := g.core(1).Propose([]byte("a"))
	g.must(err)
	g.turn()
	g.must(g.core(1).Step(raft.Message{Group: rafttest.Group, From: 2, To: 1, Term: 1, Body: &raft.AppendEntriesReply{Success: true, MatchIndex: i}}))
	if c := g.core(1).CommitIndex(); c != i-1 {
		t.Errorf("commitIndex is %d with one durable copy, want the new entry uncommitted", c)
	}
	// Let replica 2 really store the entry, as its reply above claimed.
	for _, m := range takeMessages[*raft.AppendEntries](g, 1) {
		g.deliver(m)
	}
	g.must(g.replica(2).Persist(1))
	g.must(g.replica(1).Persist(1))
	if c := g.core(1).CommitIndex(); c != i {
		t.Errorf("commitIndex is %d with two durable copies, want the new entry committed", c)
	}
}

// 5.3: committing "also commits all preceding entries in the leader's log,
// including entries created by previous leaders"; "once a follower learns that
// a log entry is committed, it applies the entry to its local state machine
// (in log order)".
func TestCommitCarriesPredecessors(t *testing.T) {
	g := newGroupWithLog(t, 3, 1 /* replica */, 1, 2)
	g.fillLog(2, 1)
	g.elect(1)
	for id := raft.ReplicaID(1); id <= 3; id++ {
		if a := g.replica(id).Machine.Applied; a != 3 {
			t.Errorf("replica %d has applied through %d, want 3", id, a)
		}
	}
}

// 5.3: "If the follower does not find an entry in its log with the same index
// and term, then it refuses the new entries."
func TestConsistencyCheck(t *testing.T) {
	for _, c := range []struct {
		prev          raft.Index
		prevTerm      raft.Term
		ok            bool
		conflictTerm  raft.Term
		conflictIndex raft.Index
	}{
		{prev: 0, prevTerm: 0, ok: true},
		{prev: 3, prevTerm: 2, ok: true},
		{prev: 3, prevTerm: 3, ok: false, conflictTerm: 2, conflictIndex: 2},
		{prev: 5, prevTerm: 4, ok: true},
		{prev: 6, prevTerm: 4, ok: false, conflictTerm: 0, conflictIndex: 6},
		{prev: 9, prevTerm: 4, ok: false, conflictTerm: 0, conflictIndex: 6},
	} {
		g := newGroupWithLog(t, 3, 1 /* replica */, 1, 2, 2, 4, 4)
		b := onlyReply[*raft.AppendEntriesReply](g, g.step(2, 1, 5, &raft.AppendEntries{PrevLogIndex: c.prev, PrevLogTerm: c.prevTerm}))
		hasWrongHint := !c.ok && (b.ConflictTerm != c.conflictTerm || b.ConflictIndex != c.conflictIndex || b.RejectedPrev != c.prev)
		if b.Success != c.ok || hasWrongHint {
			t.Errorf("reply to entries after index %d of term %d: %+v", c.prev, c.prevTerm, b)
		}
	}
}

// 5.3, figure 7: the leader makes any follower's log match its own.
func TestLeaderRepairsFollowers(t *testing.T) {
	leaderTerms := []raft.Term{1, 1, 1, 4, 4, 5, 5, 6, 6, 6}
	for name, followerTerms := range map[string][]raft.Term{
		"a": {1, 1, 1, 4, 4, 5, 5, 6, 6},
		"b": {1, 1, 1, 4},
		"c": {1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6},
		"d": {1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7},
		"e": {1, 1, 1, 4, 4, 4, 4},
		"f": {1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3},
	} {
		t.Run(name, func(t *testing.T) {
			// Elect replica 1 in a term above all others, with the vote of the empty replica 3, while replica 2 is
			// isolated.
			g := newIdleGroup(t, 3)
			g.fillLog(2, followerTerms...)
			g.fillLog(1, leaderTerms...)
			g.step(3, 1, 8, &raft.AppendEntriesReply{})
			g.isolate(2)
			g.elect(1)
			g.heal()
			for range 3 {
				g.tick(1, 1)
				g.settle()
			}
			leaderStatus, followerStatus := g.core(1).Status(), g.core(2).Status()
			if leaderStatus.Last != followerStatus.Last || followerStatus.Commit != leaderStatus.Last || g.replica(2).Machine.Chain != g.replica(1).Machine.Chain {
				t.Errorf("the follower has not caught up:\nleader %+v\nfollower %+v", leaderStatus, followerStatus)
			}
		})
	}
}

// End of 5.3: "one AppendEntries RPC will be required for each term with
// conflicting entries, rather than one RPC per entry".
func TestBackUpByTerms(t *testing.T) {
	g := newIdleGroup(t, 3)
	longLog := []raft.Term{1}
	for range 200 {
		longLog = append(longLog, 2)
	}
	g.fillLog(2, longLog...)
	g.fillLog(1, 1, 3, 3)
	g.isolate(2)
	g.elect(1)
	g.heal()
	g.tick(1, 1)
	refusals := 0
	for g.core(2).CommitIndex() < g.core(1).CommitIndex() && refusals < 100 {
		for _, m := range g.replica(2).Outbox {
			if b, ok := m.Body.(*raft.AppendEntriesReply); ok && !b.Success {
				refusals++
			}
		}
		if !g.round() {
			g.tick(1, 1)
		}
	}
	if refusals > 4 {
		t.Errorf("the follower refused %d times for two conflicting terms, want at most 4", refusals)
	}
}

// 5.3: "If an existing entry conflicts with a new one (same index but different terms), delete the existing entry and
// all that follow it". Without a conflict, a late or repeated message must remove nothing.
func TestTruncateOnlyOnConflict(t *testing.T) {
	g := newGroupWithLog(t, 3, 1 /* replica */, 1, 1, 1)
	g.step(2, 1, 1, &raft.AppendEntries{Entries: entries(1, 1)})
	if last := g.core(1).Status().Last; last != 3 {
		t.Errorf("the log has %d entries after a late message, want 3", last)
	}
	g.step(2, 1, 2, &raft.AppendEntries{PrevLogIndex: 1, PrevLogTerm: 1, Entries: entries(2, 2)})
	if last := g.core(1).Status().Last; last != 2 {
		t.Errorf("the log has %d entries after a conflict, want 2", last)
	}
}

// Figure 2: "If leaderCommit > commitIndex, set commitIndex = min(leaderCommit, index of last new entry)". A follower
// never commits beyond the entries that the message covers.
func TestCommitOnlyWhatTheMessageVouchesFor(t *testing.T) {
	g := newGroupWithLog(t, 3, 1 /* replica */, 1, 1, 1)
	g.step(2, 1, 2, &raft.AppendEntries{PrevLogIndex: 1, PrevLogTerm: 1, LeaderCommit: 3})
	if c := g.core(1).CommitIndex(); c != 1 {
		t.Errorf("commitIndex is %d after a heartbeat with PrevLogIndex 1, want 1", c)
	}
	g.step(2, 1, 2, &raft.AppendEntries{PrevLogIndex: 1, PrevLogTerm: 1, Entries: entries(2, 1), LeaderCommit: 3})
	if c := g.core(1).CommitIndex(); c != 2 {
		t.Errorf("commitIndex is %d after an AppendEntries with entry 2, want 2", c)
	}
}

// 5.4.1: "the voter denies its vote if its own log is more up-to-date than
// that of the candidate".
func TestVoterComparesLogs(t *testing.T) {
	for _, c := range []struct {
		// log holds the terms of the voter's entries. index and term describe the candidate's last entry.
		log     []raft.Term
		index   raft.Index
		term    raft.Term
		granted bool
	}{
		{log: nil, index: 0, term: 0, granted: true},
		{log: []raft.Term{1}, index: 0, term: 0, granted: false},
		{log: []raft.Term{1, 1}, index: 1, term: 1, granted: false},
		{log: []raft.Term{1, 1}, index: 2, term: 1, granted: true},
		{log: []raft.Term{1, 1}, index: 3, term: 1, granted: true},
		{log: []raft.Term{1, 2}, index: 9, term: 1, granted: false},
		{log: []raft.Term{1, 1, 1}, index: 1, term: 2, granted: true},
	} {
		for _, isPreVote := range []bool{true, false} {
			g := newGroupWithLog(t, 3, 1 /* replica */, c.log...)
			b := onlyReply[*raft.RequestVoteReply](g, g.step(2, 1, 9, &raft.RequestVote{PreVote: isPreVote, LastLogIndex: c.index, LastLogTerm: c.term}))
			if b.Granted != c.granted {
				t.Errorf("log has terms %v, the candidate's ends at %d of term %d, pre-vote %v: granted is %v", c.log, c.index, c.term, isPreVote, b.Granted)
			}
		}
	}
}

// 5.4.2, figure 8: "Raft never commits log entries from previous terms by
// counting replicas. Only log entries from the leader's current term are
// committed by counting replicas."
func TestOldTermsAreNotCounted(t *testing.T) {
	g := newGroupWithLog(t, 3, 1 /* replica */, 1, 2)
	g.fillLog(2, 1)
	g.core(1).LeaderLost()
	g.core(2).LeaderLost()
	g.core(1).Campaign()
	for g.core(1).Role() != raft.Leader {
		g.round()
	}
	// The leader's no-op at index 3 is on no other disk. Entry 2, from term 2, is on a majority of disks.
	g.step(2, 1, 3, &raft.AppendEntriesReply{Success: true, MatchIndex: 2})
	if c := g.core(1).CommitIndex(); c != 0 {
		t.Fatalf("commitIndex is %d after counting replicas of an old term's entry", c)
	}
	g.settle()
	g.tick(1, 1)
	g.settle()
	if c := g.core(1).CommitIndex(); c != 3 {
		t.Errorf("commitIndex is %d after the no-op was replicated, want 3", c)
	}
}

// 5.5: "If a follower or candidate crashes, then future RPCs sent to it will
// fail. Raft handles these failures by retrying indefinitely."
func TestCrashedFollowerCatchesUp(t *testing.T) {
	g := newLedGroup(t, 3)
	g.crash(3)
	for range 20 {
		g.propose(1, "x")
	}
	g.start(3)
	g.tick(1, 1)
	g.settle()
	if a := g.replica(3).Machine.Applied; a != 21 {
		t.Errorf("the restarted follower has applied through %d, want 21", a)
	}
}

// 6 and thesis 4.3: "Agreement (for elections and entry commitment) requires
// majorities from both the old and new configurations."
func TestJointNeedsBothMajorities(t *testing.T) {
	for _, isolated := range [][]raft.ReplicaID{{4, 5}, {2, 3}} {
		g := newLedGroup(t, 3)
		for id := raft.ReplicaID(4); id <= 6; id++ {
			g.add(members(id)[0], raft.Membership{})
		}
		_, _, err := g.core(1).ProposeMembership(members(1, 2, 3), members(4, 5, 6))
		g.must(err)
		g.settle()
		for _, id := range isolated {
			g.isolate(id)
		}
		i, _, err := g.core(1).ProposeMembership(members(4, 5, 6), nil)
		g.must(err)
		g.settle()
		if c := g.core(1).CommitIndex(); c >= i {
			t.Fatalf("entry %d is committed without replicas %v", i, isolated)
		}
		g.heal()
		g.tick(1, 1)
		g.settle()
		if m := g.core(4).Membership(); m.Joint() || len(m.Voters) != 3 || m.Voters[0].Replica != 4 {
			t.Errorf("after the partition has healed the membership is %+v, want the voters 4, 5 and 6", m)
		}
	}
}

// 6: "Once a given server adds the new configuration entry to its log, it uses that configuration for all future
// decisions (a server always uses the latest configuration in its log, regardless of whether the entry is committed)".
// If the entry is truncated, the server returns to the previous configuration.
func TestMembershipFollowsTheLog(t *testing.T) {
	g := newGroupWithLog(t, 3, 1 /* replica */, 1)
	next := raft.Membership{Epoch: 2, Voters: members(1, 2, 3), Learners: members(4)}
	e := raft.Entry{Index: 2, Term: 2, Kind: raft.EntryMembership, Data: next.Encode()}
	g.step(2, 1, 2, &raft.AppendEntries{PrevLogIndex: 1, PrevLogTerm: 1, Entries: []raft.Entry{e}})
	if m := g.core(1).Membership(); m.Epoch != 2 {
		t.Fatalf("epoch %d is in effect, want that of the entry in the log", m.Epoch)
	}
	g.crash(1)
	g.start(1)
	if m := g.core(1).Membership(); m.Epoch != 2 {
		t.Fatalf("epoch %d is in effect after a restart", m.Epoch)
	}
	g.step(3, 1, 3, &raft.AppendEntries{PrevLogIndex: 1, PrevLogTerm: 1, Entries: entries(2, 3)})
	if m := g.core(1).Membership(); m.Epoch != 1 {
		t.Errorf("epoch %d is in effect after its entry was truncated", m.Epoch)
	}
}

// 6: "the leader steps down (returns to follower state) once it has committed the log entry for the new configuration".
// This implementation also tells a remaining voter to campaign at once.
func TestRemovedLeaderStepsDown(t *testing.T) {
	g := newLedGroup(t, 3)
	_, _, err := g.core(1).ProposeMembership(members(2, 3), nil)
	g.must(err)
	g.settle()
	if g.core(1).Role() == raft.Leader {
		t.Error("the removed leader has not stepped down")
	}
	if g.core(2).Role() != raft.Leader && g.core(3).Role() != raft.Leader {
		t.Error("no other replica became leader")
	}
	if m := g.core(1).Membership(); len(m.Voters) != 2 || m.Joint() {
		t.Errorf("the removed replica has not learned of its removal: %+v", m)
	}
}

// Thesis 4.1 and the correction that Ongaro published in 2015: a leader starts no membership change before it has
// committed an entry of its own term, or while another change is pending.
func TestOneMembershipChangeAtATime(t *testing.T) {
	g := newIdleGroup(t, 3)
	g.core(1).Campaign()
	for g.core(1).Role() != raft.Leader {
		g.round()
	}
	if _, _, err := g.core(1).ProposeMembership(members(1, 2, 3), members(4)); !errors.Is(err, raft.ErrNotYetCommitted) {
		t.Errorf("a change before the leader has committed an entry of its own term returned %v, want ErrNotYetCommitted", err)
	}
	g.settle()
	if _, _, err := g.core(1).ProposeMembership(members(1, 2, 3), members(4)); err != nil {
		t.Fatal(err)
	}
	if _, _, err := g.core(1).ProposeMembership(members(1, 2, 3), members(5)); !errors.Is(err, raft.ErrMembershipPending) {
		t.Errorf("a change while another one is pending returned %v, want ErrMembershipPending", err)
	}
}

// Thesis 4.1 and the correction that Ongaro published in 2015: in a group of four, two leaders each start a membership
// change in their own term. The first change reaches only its leader's log. If the second leader did not have to commit
// an entry of its own term first, disjoint majorities could commit both changes.
func TestTwoLeadersChangeTheMembership(t *testing.T) {
	for name, change := range map[string]struct{ first, second []raft.Member }{
		"add and remove": {members(1, 2, 3, 4, 5), members(2, 3, 4)},
		"two adds":       {members(1, 2, 3, 4, 5), members(1, 2, 3, 4, 6)},
		"two removes":    {members(1, 2, 3), members(2, 3, 4)},
	} {
		t.Run(name, func(t *testing.T) {
			g := newLedGroup(t, 4)
			for id := raft.ReplicaID(5); id <= 6; id++ {
				g.add(members(id)[0], raft.Membership{})
			}
			if _, _, err := g.core(1).ProposeMembership(members(1, 2, 3, 4), members(5, 6)); err != nil {
				t.Fatal(err)
			}
			g.settle()
			g.isolate(1)
			if _, _, err := g.core(1).ProposeMembership(change.first, nil); err != nil {
				t.Fatal(err)
			}
			g.settle()
			for id := raft.ReplicaID(2); id <= 4; id++ {
				g.core(id).LeaderLost()
			}
			g.core(2).Campaign()
			for g.core(2).Role() != raft.Leader {
				g.round()
			}
			if _, _, err := g.core(2).ProposeMembership(change.second, nil); !errors.Is(err, raft.ErrNotYetCommitted) {
				t.Fatalf("a change before the leader has committed an entry of its own term returned %v, want ErrNotYetCommitted", err)
			}
			g.settle()
			if _, _, err := g.core(2).ProposeMembership(change.second, nil); err != nil {
				t.Fatal(err)
			}
			g.settle()
			// The first leader returns, with its change still in its log.
			g.heal()
			g.tick(1, 3*electionTicks) // It steps down because it has no quorum.
			g.core(1).Campaign()
			g.settle()
			g.tick(2, 1)
			g.settle()
			for id := raft.ReplicaID(1); id <= 4; id++ {
				m := g.core(id).Membership()
				if hasSecond := slices.Equal(m.Voters, change.second); !hasSecond && slices.ContainsFunc(change.second, func(v raft.Member) bool { return v.Replica == id }) {
					t.Errorf("replica %d has the voters %v", id, m.Voters)
				}
			}
			if g.core(1).Role() == raft.Leader || g.core(2).Role() != raft.Leader {
				t.Errorf("replica 1 is %v and replica 2 is %v, want only replica 2 to lead", g.core(1).Role(), g.core(2).Role())
			}
		})
	}
}

// 6, thesis 4.2.3: "if a server receives a RequestVote RPC within the minimum
// election timeout of hearing from a current leader, it does not update its
// term or grant its vote."
func TestLiveLeaderShieldsFromCandidates(t *testing.T) {
	g := newLedGroup(t, 3)
	for _, isPreVote := range []bool{true, false} {
		out := g.step(3, 2, 7, &raft.RequestVote{PreVote: isPreVote, LastLogIndex: 99, LastLogTerm: 6})
		if b := onlyReply[*raft.RequestVoteReply](g, out); b.Granted || g.core(2).Term() != 1 {
			t.Errorf("pre-vote %v: reply %+v in term %d, want a refusal in term 1", isPreVote, b, g.core(2).Term())
		}
	}
	g.tick(2, electionTicks-1)
	if b := onlyReply[*raft.RequestVoteReply](g, g.step(3, 2, 7, &raft.RequestVote{LastLogIndex: 99, LastLogTerm: 6})); b.Granted {
		t.Error("a vote was granted within the minimum election timeout")
	}
	g = newLedGroup(t, 3)
	g.core(2).LeaderLost()
	if b := onlyReply[*raft.RequestVoteReply](g, g.step(3, 2, 7, &raft.RequestVote{LastLogIndex: 99, LastLogTerm: 6})); !b.Granted {
		t.Error("no vote was granted although the leader is known to be dead")
	}
}

// Thesis 9.6: a replica that returns from a partition does not disturb the
// leader.
func TestPreVoteKeepsTheTerm(t *testing.T) {
	g := newLedGroup(t, 3)
	g.isolate(3)
	g.tick(3, 20*electionTicks)
	g.replica(3).Outbox = nil
	g.heal()
	g.tick(3, 2*electionTicks)
	g.settle()
	g.tick(1, 1)
	g.settle()
	if s := g.core(1).Status(); s.Role != raft.Leader || s.Term != 1 || g.core(3).Leader() != 1 {
		t.Errorf("the leader is %v in term %d now, replica 3 follows %d", s.Role, s.Term, g.core(3).Leader())
	}
}

// Thesis 6.2: "a leader in Raft steps down if an election timeout elapses
// without a successful round of heartbeats to a majority of its cluster".
func TestCheckQuorum(t *testing.T) {
	g := newLedGroup(t, 3)
	g.isolate(1)
	for range 2 * electionTicks {
		g.tick(1, 1)
		g.settle()
	}
	if g.core(1).Role() == raft.Leader {
		t.Error("an isolated leader has not stepped down")
	}
}

// 7, figure 13: a snapshot replaces the log, unless the log contains the snapshot's last entry. In that case, "log
// entries covered by the snapshot are deleted but entries following the snapshot are still valid and must be retained".
func TestSnapshotAndLog(t *testing.T) {
	mark := raft.SnapshotMark{Index: 2, Term: 1, Membership: raft.Membership{Epoch: 1, Voters: members(1, 2, 3)}}
	for _, c := range []struct {
		// log holds the terms of the receiver's entries. last is where its log must end after the snapshot.
		log  []raft.Term
		last raft.Index
	}{{log: nil, last: 2}, {log: []raft.Term{1}, last: 2}, {log: []raft.Term{1, 1, 1}, last: 3}} {
		g := newIdleGroup(t, 3)
		g.fillLog(2, 1, 1, 1)
		g.core(2).LeaderLost()
		g.isolate(1)
		g.elect(2) // Replicas 2 and 3 commit the entries.
		g.fillLog(1, c.log...)
		snapshot := &rafttest.Machine{Membership: mark.Membership}
		snapshot.Replay(entries(1, 1, 1))
		g.must(g.replica(1).Install(raft.Message{Group: rafttest.Group, From: 2, To: 1, Term: g.core(2).Term(), Body: &raft.InstallSnapshot{Snapshot: mark}}, snapshot, false /* crash */))
		g.must(g.replica(1).Persist(g.replica(1).Unsynced()))
		if s := g.core(1).Status(); s.Last != c.last || s.Commit != 2 {
			t.Errorf("with log terms %v: the log ends at %d, commitIndex is %d", c.log, s.Last, s.Commit)
		}
		acks := takeMessages[*raft.AppendEntriesReply](g, 1)
		if n := len(acks); n == 0 || acks[n-1].Body.(*raft.AppendEntriesReply).MatchIndex != 2 {
			t.Errorf("with log terms %v: it acknowledges %+v", c.log, acks)
		}
	}
}

// 7: a follower that needs entries that the leader has compacted gets a snapshot.
func TestLaggardGetsSnapshot(t *testing.T) {
	g := newLedGroup(t, 3)
	g.crash(3)
	for range 9 {
		g.propose(1, "x")
	}
	g.replica(1).Flush()
	g.replica(1).Disk.Compact(8)
	g.start(3)
	g.tick(1, 1)
	g.settle()
	if s := g.replica(1).Snapshots; len(s) != 1 || s[0].Replica != 3 {
		t.Fatalf("snapshots were requested for %+v, want only replica 3", s)
	}
	snapshot, m := g.replica(1).Stream(3)
	g.must(g.replica(3).Install(m, snapshot, false /* crash */))
	g.core(1).SnapshotDone(3, snapshot.Applied, true /* ok */)
	g.settle()
	g.propose(1, "y")
	if a := g.replica(3).Machine.Applied; a != 11 {
		t.Errorf("after the snapshot the follower has applied through %d, want 11", a)
	}
}

// 8: "a leader must have the latest information on which entries are committed [...] Raft handles this by having each
// leader commit a blank no-op entry into the log at the start of its term". Reads wait for that entry.
func TestReadWaitsForOwnTerm(t *testing.T) {
	g := newLedGroup(t, 3)
	g.propose(1, "a")
	g.isolate(1)
	g.core(2).LeaderLost()
	g.core(3).LeaderLost()
	g.core(2).Campaign()
	for g.core(2).Role() != raft.Leader {
		g.round()
	}
	g.must(g.core(2).ReadIndex(1))
	g.turn()
	// Replica 3 confirms the leadership but has not stored the no-op.
	g.step(3, 2, 2, &raft.AppendEntriesReply{Success: true, MatchIndex: 2})
	if rs := g.replica(2).Reads; len(rs) != 0 {
		t.Fatalf("reads %+v were answered before an entry of the leader's term was committed", rs)
	}
	g.tick(2, 1)
	g.settle()
	if rs := g.replica(2).Reads; len(rs) != 1 || !rs[0].OK || rs[0].Index < 3 {
		t.Errorf("reads were answered with %+v, want one successful read at index 3 or later", rs)
	}
}

// 8: "a leader must check whether it has been deposed before processing a read-only request [...] by having the leader
// exchange heartbeat messages with a majority of the cluster before responding". Heartbeats sent before the request
// prove nothing. All waiting reads share one round.
func TestReadNeedsARoundOfItsOwn(t *testing.T) {
	g := newLedGroup(t, 3)
	g.tick(1, 1)
	oldHeartbeats := takeMessages[*raft.AppendEntries](g, 1)
	for id := uint64(1); id <= 50; id++ {
		g.must(g.core(1).ReadIndex(id))
	}
	g.turn()
	newHeartbeats := takeMessages[*raft.AppendEntries](g, 1)
	if len(newHeartbeats) != 2 {
		t.Fatalf("50 reads caused %d messages, want one round", len(newHeartbeats))
	}
	for _, m := range oldHeartbeats {
		g.deliver(m)
	}
	g.settle()
	if rs := g.replica(1).Reads; len(rs) != 0 {
		t.Fatalf("reads %+v were answered by the confirmation of an earlier round", rs)
	}
	g.deliver(newHeartbeats[0])
	g.settle()
	if rs := g.replica(1).Reads; len(rs) != 50 {
		t.Errorf("%d reads were answered, want 50", len(rs))
	}
}

// 8: a deposed leader serves no read.
func TestDeposedLeaderRefusesReads(t *testing.T) {
	g := newLedGroup(t, 3)
	g.isolate(1)
	g.elect(2)
	g.propose(2, "new")
	g.must(g.core(1).ReadIndex(1))
	g.settle()
	if rs := g.replica(1).Reads; len(rs) != 0 {
		t.Fatalf("reads %+v were answered by an isolated leader", rs)
	}
	g.heal()
	g.tick(2, 1)
	g.settle()
	if rs := g.replica(1).Reads; len(rs) != 1 || rs[0].OK {
		t.Errorf("reads were answered with %+v, want one refusal", rs)
	}
}

// Thesis 6.4: a follower's read goes through the leader.
func TestFollowerRead(t *testing.T) {
	g := newLedGroup(t, 3)
	i := g.propose(1, "a")
	g.must(g.core(2).ReadIndex(77))
	g.settle()
	if rs := g.replica(2).Reads; len(rs) != 1 || rs[0] != (raft.ReadState{ID: 77, Index: i, OK: true}) {
		t.Errorf("reads were answered with %+v, want one successful read at the index of the last entry", rs)
	}
}

// A follower's read request confirms the leader, just as a heartbeat reply would. That is enough only if the follower
// and the leader form a quorum.
func TestAFollowersReadCountsAsItsConfirmation(t *testing.T) {
	for voters, wantReplies := range map[int]int{3: 1, 4: 0, 5: 0} {
		g := newLedGroup(t, voters)
		i := g.propose(1, "a")
		g.replica(1).Outbox = g.step(2, 1, 1, &raft.ReadIndexRequest{ID: 7})
		replies := takeMessages[*raft.ReadIndexReply](g, 1)
		if len(replies) != wantReplies || (wantReplies > 0 && replies[0].Body.(*raft.ReadIndexReply).Index != i) {
			t.Errorf("with %d voters, the leader answered a follower's read with %+v before any round", voters, replies)
		}
	}
}

// 8: a follower's read also waits until the leader has committed an entry of its own term.
func TestAFollowersReadWaitsForOwnTerm(t *testing.T) {
	g := newLedGroup(t, 3)
	g.isolate(1)
	g.core(2).LeaderLost()
	g.core(3).LeaderLost()
	g.core(2).Campaign()
	for g.core(2).Role() != raft.Leader {
		g.round()
	}
	g.replica(2).Outbox = g.step(3, 2, 2, &raft.ReadIndexRequest{ID: 7})
	if replies := takeMessages[*raft.ReadIndexReply](g, 2); len(replies) > 0 {
		t.Errorf("the new leader answered %+v before it knew what is committed", replies)
	}
}

// Thesis 3.10: the leader brings the target's log up to date and sends TimeoutNow, and accepts no proposals in the
// meantime. If the target does not take over within an election timeout, the leader resumes.
func TestTransfer(t *testing.T) {
	g := newLedGroup(t, 3)
	g.isolate(3)
	g.propose(1, "a")
	g.must(g.core(1).TransferLeadership(3))
	if _, _, err := g.core(1).Propose(nil); !errors.Is(err, raft.ErrTransferring) {
		t.Errorf("a proposal during a transfer returned %v, want ErrTransferring", err)
	}
	for range electionTicks {
		g.tick(1, 1)
		g.settle()
	}
	if _, _, err := g.core(1).Propose(nil); err != nil {
		t.Errorf("proposal after the transfer was given up: %v", err)
	}
	g.heal()
	g.tick(1, 1)
	g.settle()
	g.must(g.core(1).TransferLeadership(3))
	g.settle()
	if g.core(3).Role() != raft.Leader || g.core(3).Term() != 2 {
		t.Errorf("the target of the transfer is %v in term %d, want leader in term 2", g.core(3).Role(), g.core(3).Term())
	}
}

// TestALateVoteCounts checks that a late vote counts while the candidate is still in that term, even if it already asks
// for pre-votes for the next one. The vote must not count if the term has already had a leader.
func TestALateVoteCounts(t *testing.T) {
	voteLate := func(term raft.Term) (*group, raft.Status) {
		g := newIdleGroup(t, 3)
		moveToRole(g, raft.Candidate)
		for g.core(1).Status().Role == raft.Candidate {
			g.core(1).Tick()
			g.turn()
		}
		if s := g.core(1).Status(); s.Role != raft.PreCandidate || s.Term != 1 {
			t.Fatalf("after a failed campaign the replica is %v in term %d, want pre-candidate in term 1", s.Role, s.Term)
		}
		g.step(2, 1, term, &raft.RequestVoteReply{Granted: true})
		return g, g.core(1).Status()
	}
	g, s := voteLate(1)
	if s.Role != raft.Leader || s.Term != 1 {
		t.Fatalf("after a late vote the replica is %v in term %d, want leader in term 1", s.Role, s.Term)
	}
	// Without replies, the leader eventually steps down.
	for g.core(1).Status().Role == raft.Leader {
		g.core(1).Tick()
		g.turn()
	}
	g.core(1).Campaign()
	g.turn()
	g.step(3, 1, 1, &raft.RequestVoteReply{Granted: true})
	if s := g.core(1).Status(); s.Role == raft.Leader {
		t.Fatalf("replica became leader of term %d a second time", s.Term)
	}
	g = newIdleGroup(t, 3)
	moveToRole(g, raft.Candidate)
	g.step(2, 1, 1, &raft.AppendEntries{}) // Replica 2 leads term 1.
	for g.core(1).Status().Role != raft.PreCandidate {
		g.core(1).Tick()
		g.turn()
	}
	g.step(3, 1, 1, &raft.RequestVoteReply{Granted: true})
	if s := g.core(1).Status(); s.Role == raft.Leader {
		t.Fatalf("replica became leader of term %d a second time", s.Term)
	}
}

package raft_test

import (
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/rafttest"
)

// newLedGroupWith returns a group of n replicas with the given options, in which replica 1 leads.
func newLedGroupWith(t *testing.T, n int, o raft.Options) *group {
	t.Helper()
	g := newIdleGroup(t, n)
	o.HeartbeatTicks, o.ElectionTicks = 1, electionTicks
	g.options = o
	for id := raft.ReplicaID(1); int(id) <= n; id++ {
		g.crash(id)
		g.start(id)
	}
	g.elect(1)
	return g
}

// A candidate's own vote counts only once it is durable, even if an earlier write
// becomes durable first.
func TestOwnVoteNeedsItsOwnWrite(t *testing.T) {
	g := newIdleGroup(t, 1)
	g.must(g.core(1).Step(raft.Message{Group: rafttest.Group, From: 2, To: 1, Term: 3, Body: &raft.RequestVoteReply{}}))
	g.turn() // This turn writes term 3.
	g.core(1).Campaign()
	g.turn() // This turn writes term 4 and the vote.
	g.must(g.replica(1).Persist(1))
	if role := g.core(1).Role(); role != raft.Candidate {
		t.Fatalf("candidate is %v before its vote is durable, want candidate", role)
	}
	g.must(g.replica(1).Persist(1))
	if role := g.core(1).Role(); role != raft.Leader {
		t.Errorf("candidate is %v after its vote became durable, want leader", role)
	}
}

// During joint consensus an election needs both majorities.
func TestJointElectionNeedsBothMajorities(t *testing.T) {
	joint := raft.Membership{Epoch: 2, Voters: members(1, 4, 5), Outgoing: members(1, 2, 3)}
	for _, c := range []struct {
		// votes lists the replicas that vote for replica 1, apart from itself.
		votes []raft.ReplicaID
		won   bool
	}{
		{votes: []raft.ReplicaID{4, 5}, won: false},
		{votes: []raft.ReplicaID{2, 3}, won: false},
		{votes: []raft.ReplicaID{2, 4}, won: true},
	} {
		g := newIdleGroup(t, 3)
		e := raft.Entry{Index: 1, Term: 1, Kind: raft.EntryMembership, Data: joint.Encode()}
		g.step(2, 1, 1, &raft.AppendEntries{Entries: []raft.Entry{e}})
		g.core(1).LeaderLost()
		g.core(1).Campaign()
		g.turn()
		for id := raft.ReplicaID(2); id <= 5; id++ {
			g.step(id, 1, 2, &raft.RequestVoteReply{PreVote: true, Granted: true})
		}
		for _, id := range c.votes {
			g.step(id, 1, 2, &raft.RequestVoteReply{Granted: true})
		}
		if got := g.core(1).Role() == raft.Leader; got != c.won {
			t.Errorf("with the votes of %v and its own, the candidate won: %v, want %v", c.votes, got, c.won)
		}
	}
}

// Joint consensus ends when the joint entry itself is committed, not when an
// earlier one is. If it ended too early, the new majority could decide alone
// while the old majority could still decide too.
func TestJointPhaseEndsWhenItIsCommitted(t *testing.T) {
	g := newLedGroup(t, 3)
	earlierIndex, _, err := g.core(1).Propose([]byte("before"))
	g.must(err)
	g.turn()
	earlierAppends := takeMessages[*raft.AppendEntries](g, 1)
	jointIndex, _, err := g.core(1).ProposeMembership(members(1, 2), nil)
	g.must(err)
	g.turn()
	jointAppends := takeMessages[*raft.AppendEntries](g, 1)
	g.must(g.replica(1).Persist(g.replica(1).Unsynced()))
	confirm := func(sent []raft.Message) {
		for _, m := range sent {
			g.deliver(m)
			g.must(g.replica(m.To).Persist(g.replica(m.To).Unsynced()))
			for _, answer := range takeMessages[*raft.AppendEntriesReply](g, m.To) {
				g.deliver(answer)
			}
		}
	}
	confirm(earlierAppends)
	if m := g.core(1).Membership(); g.core(1).CommitIndex() != earlierIndex || !m.Joint() {
		t.Fatalf("committed through %d, the joint phase begins at %d, the membership is %+v; want only the earlier entry committed, and a joint membership", g.core(1).CommitIndex(), jointIndex, m)
	}
	confirm(jointAppends)
	if m := g.core(1).Membership(); g.core(1).CommitIndex() < jointIndex || m.Joint() {
		t.Errorf("committed through %d, the joint phase begins at %d, the membership is %+v; want the joint entry committed, and the final membership", g.core(1).CommitIndex(), jointIndex, m)
	}
}

// Thesis 4.2.2: a server that is not in its own latest configuration still campaigns until that configuration is
// committed, because it may be the only one that can win.
func TestRemovedInPendingMembershipCampaigns(t *testing.T) {
	g := newIdleGroup(t, 2)
	joint := raft.Membership{Epoch: 2, Voters: members(2), Outgoing: members(1, 2)}
	final := raft.Membership{Epoch: 3, Voters: members(2)}
	es := []raft.Entry{
		{Index: 1, Term: 1, Kind: raft.EntryMembership, Data: joint.Encode()},
		{Index: 2, Term: 1, Kind: raft.EntryMembership, Data: final.Encode()},
	}
	g.step(2, 1, 1, &raft.AppendEntries{Entries: es})
	g.step(1, 2, 1, &raft.AppendEntries{Entries: es[:1]})
	g.core(2).LeaderLost()
	g.core(1).LeaderLost()
	g.core(1).Campaign()
	g.settle()
	if m := g.core(2).Membership(); m.Epoch != 3 || g.core(2).Role() != raft.Leader {
		t.Errorf("replica 2 is %v with epoch %d, want leader with epoch 3", g.core(2).Role(), m.Epoch)
	}
}

// A replica that starts empty grants no vote until it knows the members.
func TestEmptyReplicaDoesNotVote(t *testing.T) {
	g := newIdleGroup(t, 3)
	g.add(members(4)[0], raft.Membership{})
	if b := onlyReply[*raft.RequestVoteReply](g, g.step(2, 4, 1, &raft.RequestVote{LastLogIndex: 9, LastLogTerm: 1})); b.Granted {
		t.Error("a replica without a membership grants a vote")
	}
	g.tick(4, 5*electionTicks)
	if g.core(4).Role() != raft.Follower {
		t.Error("a replica without a membership campaigns")
	}
}

// A replica can become a voter only if it is a learner that has caught up.
func TestNewVoterHasCaughtUp(t *testing.T) {
	g := newLedGroup(t, 3)
	if _, _, err := g.core(1).ProposeMembership(members(1, 2, 3, 4), nil); !errors.Is(err, raft.ErrNotCaughtUp) {
		t.Errorf("adding a voter that was not a learner returned %v, want ErrNotCaughtUp", err)
	}
	g.add(members(4)[0], raft.Membership{})
	g.isolate(4)
	_, _, err := g.core(1).ProposeMembership(members(1, 2, 3), members(4))
	g.must(err)
	g.settle()
	if _, _, err := g.core(1).ProposeMembership(members(1, 2, 3, 4), nil); !errors.Is(err, raft.ErrNotCaughtUp) {
		t.Errorf("adding a voter whose log is empty returned %v, want ErrNotCaughtUp", err)
	}
	g.heal()
	g.tick(1, 1)
	g.settle()
	if _, _, err := g.core(1).ProposeMembership(members(1, 2, 3, 4), nil); err != nil {
		t.Errorf("adding a voter that has caught up failed: %v", err)
	}
}

// Learners receive the log but never count for commitment.
func TestLearnersDoNotCount(t *testing.T) {
	g := newLedGroup(t, 3)
	for _, m := range members(4, 5) {
		g.add(m, raft.Membership{})
	}
	_, _, err := g.core(1).ProposeMembership(members(1, 2, 3), members(4, 5))
	g.must(err)
	g.settle()
	g.isolate(2)
	g.isolate(3)
	i := g.propose(1, "a")
	if g.replica(4).Disk.LastIndex() != i || g.replica(5).Disk.LastIndex() != i {
		t.Fatalf("the learners' logs end at %d and %d, want %d", g.replica(4).Disk.LastIndex(), g.replica(5).Disk.LastIndex(), i)
	}
	if c := g.core(1).CommitIndex(); c >= i {
		t.Errorf("entry %d is committed, but only one of three voters has it", i)
	}
	g.heal()
	g.tick(1, 1)
	g.settle()
	if c := g.core(1).CommitIndex(); c < i {
		t.Errorf("with all voters back, commitIndex is %d, want at least %d", c, i)
	}
}

func TestImpossibleMemberships(t *testing.T) {
	g := newLedGroup(t, 3)
	moved := []raft.Member{{Replica: 1, Node: 1}, {Replica: 2, Node: 9}, {Replica: 3, Node: 3}}
	// Each case holds the voters and the learners.
	for name, lists := range map[string][2][]raft.Member{
		"no voters":         {nil, nil},
		"unchanged":         {members(1, 2, 3), nil},
		"duplicate voter":   {members(1, 2, 2, 3), nil},
		"voter and learner": {members(1, 2, 3), members(3)},
		"replica 0":         {members(0, 1, 2, 3), nil},
		"changed node":      {moved, members(4)},
	} {
		if _, _, err := g.core(1).ProposeMembership(lists[0], lists[1]); !errors.Is(err, raft.ErrMembership) {
			t.Errorf("%s: ProposeMembership returned %v, want ErrMembership", name, err)
		}
	}
	if g.replica(1).Core.Status().Last != 1 {
		t.Error("a refused change is in the log")
	}
}

// A reply to a read from before a restart must not be mistaken for the reply to a new read.
func TestReadReplyFromBeforeARestartIsIgnored(t *testing.T) {
	g := newLedGroup(t, 3)
	randomCalls := 0
	g.random = func(n int) int { randomCalls++; return randomCalls % n }
	g.crash(2)
	g.start(2)
	g.tick(1, 1)
	g.settle()
	g.must(g.core(2).ReadIndex(1))
	g.turn()
	oldRequests := takeMessages[*raft.ReadIndexRequest](g, 2)
	g.crash(2)
	g.start(2)
	g.tick(1, 1)
	g.settle()
	g.must(g.core(2).ReadIndex(1))
	g.turn()
	takeMessages[*raft.ReadIndexRequest](g, 2) // Drop the new request.
	g.deliver(oldRequests[0])
	g.settle()
	if rs := g.replica(2).Reads; len(rs) != 0 {
		t.Errorf("the reply to a request from before the restart answered the new read: %+v", rs)
	}
}

// TimeoutNow is sent only when the target has the whole log.
func TestTransferWaitsForTheLog(t *testing.T) {
	g := newLedGroup(t, 3)
	g.isolate(3)
	g.propose(1, "a")
	g.heal()
	g.must(g.core(1).TransferLeadership(3))
	g.turn()
	if sent := takeMessages[*raft.TimeoutNow](g, 1); len(sent) != 0 {
		t.Error("TimeoutNow was sent to a lagging target")
	}
	g.tick(1, 1)
	g.settle()
	if g.core(3).Role() != raft.Leader {
		t.Error("the target did not become leader")
	}
}

// SnapshotDone is enough for the leader to continue after the snapshot, even if
// the follower's own reply is lost.
func TestSnapshotDoneResumesReplication(t *testing.T) {
	g := newLedGroup(t, 3)
	g.crash(3)
	for range 5 {
		g.propose(1, "x")
	}
	g.replica(1).Flush()
	g.replica(1).Disk.Compact(6)
	g.start(3)
	g.tick(1, 1)
	g.settle()
	if n := len(g.replica(1).Snapshots); n != 1 {
		t.Fatalf("%d snapshots were requested, want 1", n)
	}
	g.core(1).SnapshotDone(3, 6, false /* ok */)
	g.tick(1, 1)
	g.settle()
	if n := len(g.replica(1).Snapshots); n != 2 {
		t.Fatalf("%d snapshots were requested after the first one failed, want 2 in total", n)
	}
	g.core(1).SnapshotDone(3, 6, true /* ok */)
	if p := g.core(1).Status().Progress[1]; p.State == raft.Snapshot || p.Next != 7 {
		t.Errorf("after the snapshot the progress is %+v, want replication to continue at index 7", p)
	}
}

// If the entries of a write are replaced while it is in progress, its completion does not make the replacements
// durable. Here the write has entries 1 to 3 of term 1, and a newer leader has replaced entries 2 and 3.
func TestAReplacedWriteDoesNotMakeNewEntriesDurable(t *testing.T) {
	g := newIdleGroup(t, 3)
	stepFrom := func(from raft.ReplicaID, term raft.Term, b raft.Body) {
		t.Helper()
		g.must(g.core(1).Step(raft.Message{Group: rafttest.Group, From: from, To: 1, Term: term, Body: b}))
		g.must(g.replica(1).Turn())
	}
	stepFrom(2, 1, &raft.AppendEntries{Entries: entries(1, 1, 1, 1)})
	// This message causes a separate write for term 2.
	stepFrom(3, 2, &raft.AppendEntries{})
	stepFrom(3, 2, &raft.AppendEntries{PrevLogIndex: 1, PrevLogTerm: 1, Entries: entries(2, 2, 2, 2)})
	// Persist the entries of term 1 and the new term, but not the entries of term 2.
	g.must(g.replica(1).Persist(2))
	takeMessages[*raft.AppendEntriesReply](g, 1)
	stepFrom(3, 2, &raft.AppendEntries{PrevLogIndex: 4, PrevLogTerm: 2})
	out := takeMessages[*raft.AppendEntriesReply](g, 1)
	if b := onlyReply[*raft.AppendEntriesReply](g, out); b.MatchIndex != 1 {
		t.Errorf("the follower acknowledges entry %d, but only entry 1 on its disk is the leader's", b.MatchIndex)
	}
	g.must(g.replica(1).Persist(g.replica(1).Unsynced()))
	out = takeMessages[*raft.AppendEntriesReply](g, 1)
	if b := onlyReply[*raft.AppendEntriesReply](g, out); b.MatchIndex != 4 {
		t.Errorf("the follower acknowledges entry %d when everything is durable, want 4", b.MatchIndex)
	}
}

// Entries are applied only when they are committed and also durable at this
// replica, so that the log never ends before the state machine's position.
func TestAppliesOnlyWhatIsDurableHere(t *testing.T) {
	g := newIdleGroup(t, 3)
	g.must(g.core(1).Step(messageFrom2To1(1, &raft.AppendEntries{Entries: entries(1, 1, 1), LeaderCommit: 2})))
	g.turn()
	if c, n := g.core(1).CommitIndex(), g.replica(1).Unapplied(); c != 2 || n != 0 {
		t.Errorf("%d entries are handed out before they are durable, and commitIndex is %d; want 0 and 2", n, c)
	}
	g.must(g.replica(1).Persist(1))
	if n := g.replica(1).Unapplied(); n != 2 {
		t.Errorf("%d entries are handed out when both are durable, want 2", n)
	}
}

func TestUncommittedLimit(t *testing.T) {
	g := newLedGroupWith(t, 3, raft.Options{MaxUncommittedBytes: 1000})
	g.isolate(1)
	n := 0
	for ; n < 100; n++ {
		if _, _, err := g.core(1).Propose(make([]byte, 100)); errors.Is(err, raft.ErrUncommittedFull) {
			break
		}
	}
	if n < 5 || n > 10 {
		t.Errorf("%d proposals of 100 bytes were accepted with a limit of 1000 bytes, want 5 to 10", n)
	}
	g.heal()
	for range 3 {
		g.tick(1, 1)
		g.settle()
	}
	if _, _, err := g.core(1).Propose(make([]byte, 5000)); err != nil {
		t.Errorf("a proposal larger than the limit was refused although nothing else was pending: %v", err)
	}
	g.settle()
	if b := g.core(1).Status().PendingBytes; b != 0 {
		t.Errorf("%d bytes are pending after everything was applied", b)
	}
}

// The size of the entries that were handed out but not yet applied is limited. Calling Applied makes room for more.
func TestUnappliedLimit(t *testing.T) {
	for _, applyBytes := range []int{100, 10_000} {
		g := newLedGroupWith(t, 1, raft.Options{MaxApplyBytes: applyBytes, MaxUnappliedBytes: 300})
		for range 20 {
			_, _, err := g.core(1).Propose(make([]byte, 68)) // With its overhead, the entry counts as 100 bytes.
			g.must(err)
		}
		g.turn()
		g.must(g.replica(1).Persist(g.replica(1).Unsynced()))
		if n := g.replica(1).Unapplied(); n != 3 {
			t.Errorf("%d entries of 100 bytes are handed out with a limit of 300 bytes and MaxApplyBytes %d, want 3", n, applyBytes)
		}
		g.settle()
		if a := g.replica(1).Machine.Applied; a != 21 {
			t.Errorf("the replica has applied through %d, want 21", a)
		}
	}
}

func TestReadLimit(t *testing.T) {
	g := newLedGroupWith(t, 3, raft.Options{MaxPendingReads: 2})
	for _, id := range []raft.ReplicaID{1, 2} {
		g.must(g.core(id).ReadIndex(1))
		g.must(g.core(id).ReadIndex(2))
		if err := g.core(id).ReadIndex(3); !errors.Is(err, raft.ErrReadsFull) {
			t.Errorf("replica %d: a third read returned %v, want ErrReadsFull", id, err)
		}
	}
}

// A message that Step refuses changes nothing.
func TestRefusedMessages(t *testing.T) {
	appendWithEntry := func(e raft.Entry) raft.Body { return &raft.AppendEntries{Entries: []raft.Entry{e}} }
	for name, c := range map[string]struct {
		m    raft.Message
		want error
	}{
		"group":            {raft.Message{Group: 9, From: 2, To: 1, Term: 5, Body: &raft.AppendEntries{}}, raft.ErrWrongGroup},
		"wrong receiver":   {raft.Message{Group: rafttest.Group, From: 2, To: 3, Term: 5, Body: &raft.AppendEntries{}}, raft.ErrWrongReplica},
		"from nobody":      {raft.Message{Group: rafttest.Group, To: 1, Term: 5, Body: &raft.AppendEntries{}}, raft.ErrUnknownReplica},
		"from itself":      {raft.Message{Group: rafttest.Group, From: 1, To: 1, Term: 5, Body: &raft.AppendEntries{}}, raft.ErrUnknownReplica},
		"term 0":           {messageFrom2To1(0, &raft.AppendEntries{}), raft.ErrTermJump},
		"maximum term":     {messageFrom2To1(math.MaxUint64, &raft.AppendEntries{}), raft.ErrTermJump},
		"term jump":        {messageFrom2To1(1<<40, &raft.AppendEntries{}), raft.ErrTermJump},
		"no body":          {messageFrom2To1(5, nil), raft.ErrBadMessage},
		"nil body":         {messageFrom2To1(5, (*raft.AppendEntries)(nil)), raft.ErrBadMessage},
		"gap":              {messageFrom2To1(5, appendWithEntry(raft.Entry{Index: 2, Term: 5})), raft.ErrBadMessage},
		"entry term 0":     {messageFrom2To1(5, appendWithEntry(raft.Entry{Index: 1})), raft.ErrBadMessage},
		"future entry":     {messageFrom2To1(5, appendWithEntry(raft.Entry{Index: 1, Term: 6})), raft.ErrBadMessage},
		"unknown kind":     {messageFrom2To1(5, appendWithEntry(raft.Entry{Index: 1, Term: 5, Kind: 77})), raft.ErrBadMessage},
		"membership":       {messageFrom2To1(5, appendWithEntry(raft.Entry{Index: 1, Term: 5, Kind: raft.EntryMembership, Data: []byte{1, 2, 3}})), raft.ErrBadMessage},
		"decreasing terms": {messageFrom2To1(5, &raft.AppendEntries{PrevLogIndex: 1, PrevLogTerm: 4, Entries: entries(2, 3)}), raft.ErrBadMessage},
		"maximum index":    {messageFrom2To1(5, &raft.AppendEntries{PrevLogIndex: math.MaxUint64, PrevLogTerm: 4}), raft.ErrBadMessage},
		"zero snapshot":    {messageFrom2To1(5, &raft.InstallSnapshot{}), raft.ErrBadMessage},
	} {
		g := newGroupWithLog(t, 3, 1 /* replica */, 1, 1)
		before := g.core(1).Status()
		if err := g.core(1).Step(c.m); !errors.Is(err, c.want) {
			t.Errorf("%s: Step returned %v, want %v", name, err, c.want)
		}
		if after := g.core(1).Status(); after.Term != before.Term || after.Last != before.Last || after.Leader != before.Leader {
			t.Errorf("%s: the refused message changed the status to %+v", name, after)
		}
	}
}

func messageFrom2To1(term raft.Term, body raft.Body) raft.Message {
	return raft.Message{Group: rafttest.Group, From: 2, To: 1, Term: term, Body: body}
}

func TestMembershipCodec(t *testing.T) {
	for _, m := range []raft.Membership{
		{},
		{Epoch: 1, Voters: members(1)},
		{Epoch: 1 << 60, Voters: members(1, 2, 300), Outgoing: members(2, 7), Learners: members(7, 1<<50)},
		{Epoch: 9, Voters: members(3), Floor: 1 << 40, Survivor: 3},
	} {
		b := m.Encode()
		got, err := raft.DecodeMembership(b)
		if err != nil || got.Epoch != m.Epoch || !slices.Equal(got.Voters, m.Voters) || !slices.Equal(got.Outgoing, m.Outgoing) || !slices.Equal(got.Learners, m.Learners) || got.Floor != m.Floor || got.Survivor != m.Survivor {
			t.Errorf("encoding and decoding %+v returned %+v and error %v", m, got, err)
		}
		for length := range len(b) {
			if _, err := raft.DecodeMembership(b[:length]); err == nil {
				t.Errorf("the first %d of %d bytes decode without an error", length, len(b))
			}
		}
		if _, err := raft.DecodeMembership(append(b, 0)); err == nil {
			t.Error("a membership with an extra byte decodes")
		}
	}
}

// If a learner confirms a read round and then becomes a voter, its confirmation
// counts at once. Otherwise nobody would complete the round, and all reads would
// wait.
func TestAReadRoundIsRecountedWhenALearnerBecomesAVoter(t *testing.T) {
	g := newLedGroup(t, 2)
	g.add(members(3)[0], raft.Membership{})
	_, _, err := g.core(1).ProposeMembership(members(1, 2), members(3))
	g.must(err)
	g.settle()
	g.blocked[[2]raft.ReplicaID{2, 1}], g.lost = true, nil
	_, _, err = g.core(1).ProposeMembership(members(1, 3), nil)
	g.must(err)
	g.settle()
	// Replica 2 has the joint membership, but its reply is delayed.
	delayed := g.lost
	g.blocked[[2]raft.ReplicaID{1, 2}] = true
	g.must(g.core(1).ReadIndex(7))
	g.settle()
	if rs := g.replica(1).Reads; len(rs) != 0 {
		t.Fatalf("reads %+v were answered without the outgoing majority", rs)
	}
	g.heal()
	for _, m := range delayed {
		g.deliver(m)
	}
	g.isolate(2)
	g.settle()
	g.tick(1, 2)
	g.settle()
	if s := g.core(1).Status(); len(s.Membership.Outgoing) > 0 {
		t.Fatalf("the membership is still %+v", s.Membership)
	}
	if rs := g.replica(1).Reads; len(rs) != 1 || !rs[0].OK {
		t.Errorf("the answered reads are %+v, want one successful read, because both voters have confirmed the round", rs)
	}
}

// TestOptionsThatCannotWork checks that New refuses inconsistent options.
func TestOptionsThatCannotWork(t *testing.T) {
	for name, o := range map[string]raft.Options{
		"an election timeout no longer than a heartbeat":         {HeartbeatTicks: 3, ElectionTicks: 3},
		"an election timeout of less than three heartbeats":      {HeartbeatTicks: 3, ElectionTicks: 8},
		"a quorum check more frequent than the election timeout": {HeartbeatTicks: 1, ElectionTicks: 10, QuorumTicks: 9},
		"a negative limit": {HeartbeatTicks: 1, ElectionTicks: 10, MaxPendingReads: -1},
	} {
		_, err := raft.New(raft.Config{
			Membership: raft.Membership{Epoch: 1, Voters: members(1)},
			Group:      rafttest.Group, Replica: 1, Log: &memoryDisk{}, Rand: func(n int) int { return 0 }, Options: o,
		})
		if err == nil || !strings.Contains(err.Error(), "option") {
			t.Errorf("%s: New returned %v, want an error about an option", name, err)
		}
	}
}

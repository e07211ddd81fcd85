package raft_test

import (
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/rafttest"
)

// Package multiraft has the histories in which replicas diverge. These tests cover the rules that limit the harm.

// stepAtFollower steps a message of a later term from replica 3 at replica 2, which has committed three entries of term
// 1. It returns the reply.
func stepAtFollower[Reply raft.Body](t *testing.T, body raft.Body) Reply {
	g := newLedGroup(t, 3)
	g.propose(1, "a")
	g.propose(1, "b")
	g.core(2).LeaderLost()
	g.must(g.core(2).Step(raft.Message{Group: rafttest.Group, From: 3, To: 2, Term: 5, Body: body}))
	ready := g.core(2).Ready()
	g.core(2).Persisted(raft.WriteAck{Seq: ready.Write.Seq})
	return append(ready.Messages, g.core(2).Ready().Messages...)[0].Body.(Reply)
}

func TestACandidateWithoutCommittedEntriesGetsNoVote(t *testing.T) {
	for last, want := range map[raft.Index]bool{2: false, 4: true} {
		if reply := stepAtFollower[*raft.RequestVoteReply](t, &raft.RequestVote{LastLogIndex: last, LastLogTerm: 4}); reply.Granted != want {
			t.Errorf("a candidate with %d entries of a later term: Granted is %t, want %t", last, reply.Granted, want)
		}
	}
}

func TestAHeartbeatIsAcknowledgedOnlyAsFarAsBothHaveCommitted(t *testing.T) {
	for leaderCommit, want := range map[raft.Index]raft.Index{0: 1, 2: 2, 9: 3} {
		heartbeat := &raft.AppendEntries{PrevLogIndex: 1, PrevLogTerm: 1, LeaderCommit: leaderCommit}
		if reply := stepAtFollower[*raft.AppendEntriesReply](t, heartbeat); reply.MatchIndex != want {
			t.Errorf("with LeaderCommit %d, MatchIndex is %d, want %d", leaderCommit, reply.MatchIndex, want)
		}
	}
}

// The terms show the conflict even if the messages have no fingerprints.
func TestAnotherTermAtACommittedIndexIsReported(t *testing.T) {
	for name, a := range map[string]*raft.AppendEntries{
		"heartbeat": {PrevLogIndex: 2, PrevLogTerm: 4},
		"entry":     {PrevLogIndex: 1, PrevLogTerm: 1, Entries: []raft.Entry{{Index: 2, Term: 4, Kind: raft.EntryNoop}}},
	} {
		g := newLedGroup(t, 3)
		g.propose(1, "a")
		if err := g.core(2).Step(raft.Message{Group: rafttest.Group, From: 3, To: 2, Term: 5, Body: a}); !errors.Is(err, raft.ErrConflictsCommitted) {
			t.Errorf("%s: Step returned %v, want ErrConflictsCommitted", name, err)
		}
	}
}

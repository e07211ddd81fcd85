package raft_test

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/rafttest"
)

func allNodesAlive(raft.NodeID) bool { return true }

// sleep puts a leader's group to sleep.
func (g *group) sleep(leader raft.ReplicaID) {
	g.t.Helper()
	for range 3 {
		g.core(leader).Sleep(allNodesAlive)
		g.settle()
	}
	for _, r := range g.replicas {
		if r.Up() && !r.Core.Asleep() {
			g.t.Fatalf("replica %d is awake: %+v", r.Member.Replica, r.Core.Status())
		}
	}
}

func TestAsleepNeitherTicksNorSends(t *testing.T) {
	g := newLedGroup(t, 3)
	g.propose(1, "a")
	g.sleep(1)
	for _, r := range g.replicas {
		g.tick(r.Member.Replica, 10*electionTicks)
		if len(r.Outbox) != 0 || r.Core.Term() != 1 {
			t.Errorf("sleeping replica %d sends %+v", r.Member.Replica, r.Outbox)
		}
	}
}

// Any message, proposal or read wakes a replica. A leader that wakes up wakes all
// followers.
func TestWaking(t *testing.T) {
	for name, wake := range map[string]func(*group){
		"proposal":      func(g *group) { g.propose(1, "x") },
		"read":          func(g *group) { g.must(g.core(1).ReadIndex(1)) },
		"follower read": func(g *group) { g.must(g.core(2).ReadIndex(1)) },
		"driver":        func(g *group) { g.core(1).Wake() },
		"candidate": func(g *group) {
			g.must(g.core(1).Step(messageFrom2To1(9, &raft.RequestVote{PreVote: true})))
		},
	} {
		t.Run(name, func(t *testing.T) {
			g := newLedGroup(t, 3)
			g.sleep(1)
			wake(g)
			g.settle()
			for _, r := range g.replicas {
				if r.Core.Asleep() {
					t.Errorf("replica %d is still asleep", r.Member.Replica)
				}
			}
		})
	}
}

// A member that cannot reach the leader may wake a follower by asking for its
// vote. The follower must then wake the leader, and must not campaign against
// it.
func TestAFollowerThatWakesWakesItsLeader(t *testing.T) {
	g := newLedGroup(t, 3)
	g.sleep(1)
	g.must(g.core(2).Step(raft.Message{Group: rafttest.Group, From: 3, To: 2, Term: 2, Body: &raft.RequestVote{PreVote: true}}))
	for range 3 * electionTicks {
		for _, m := range takeMessages[*raft.RequestVote](g, 2) {
			t.Errorf("replica 2 campaigns against a live leader: %+v", m)
		}
		g.settle()
		g.tick(1, 1)
		g.tick(2, 1)
	}
	if g.core(1).Asleep() || g.core(1).Role() != raft.Leader || g.core(2).Term() != 1 {
		t.Errorf("the leader was not woken: %+v", g.core(1).Status())
	}
}

// When the leader's node dies, the followers wake up and soon elect a new leader.
func TestSleeperElectsAfterLeaderLost(t *testing.T) {
	g := newLedGroup(t, 3)
	g.sleep(1)
	g.crash(1)
	g.core(2).LeaderLost()
	g.core(3).LeaderLost()
	for n := 0; g.core(2).Role() != raft.Leader; n++ {
		if n > electionTicks {
			t.Fatal("no leader after an election timeout")
		}
		g.tick(2, 1)
		g.settle()
	}
}

// A follower that lacks an entry or the latest commitIndex does not fall asleep. The leader stays awake for such a
// follower as long as the follower's node is alive.
func TestNoSleepWithLaggard(t *testing.T) {
	g := newLedGroup(t, 3)
	g.isolate(3)
	g.propose(1, "a")
	if g.core(1).CanSleep(allNodesAlive) || g.core(1).Sleep(allNodesAlive) {
		t.Fatal("the leader sleeps although a live member lags")
	}
	if !g.core(1).CanSleep(func(n raft.NodeID) bool { return n != 3 }) {
		t.Fatal("the leader does not sleep although all live members have everything")
	}
	g.heal()
	// A heartbeat with the flag Sleep arrives at a follower that has the whole log
	// but not the latest commitIndex.
	i, _, err := g.core(1).Propose([]byte("b"))
	g.must(err)
	g.turn()
	for _, m := range takeMessages[*raft.AppendEntries](g, 1) {
		g.deliver(m)
	}
	g.must(g.replica(2).Persist(g.replica(2).Unsynced()))
	out := g.step(1, 2, 1, &raft.AppendEntries{PrevLogIndex: i, PrevLogTerm: 1, LeaderCommit: i - 1, Sleep: true})
	if onlyReply[*raft.AppendEntriesReply](g, out).Asleep || g.core(2).Asleep() {
		t.Error("a follower falls asleep with an uncommitted entry")
	}
}

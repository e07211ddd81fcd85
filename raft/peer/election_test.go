package peer

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

func TestInitialElection(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		leader := c.waitForLeader()
		term, _ := c.peers[leader].GetState()
		if term < 1 {
			c.fatal("peer %d leads term %d, want a term of at least 1", leader, term)
		}
		// Without a failure, the leader and the term must not change.
		if c.waitUntil(3*electionTimeout, func() bool {
			currentTerm, isLeader := c.peers[leader].GetState()
			return currentTerm != term || !isLeader
		}) {
			c.fatal("leader %d of term %d was replaced without a failure", leader, term)
		}
		for i := range c.peers {
			if currentTerm, _ := c.peers[i].GetState(); currentTerm != term {
				c.fatal("peer %d is in term %d, the leader's is %d", i, currentTerm, term)
			}
		}
	})
}

func TestReElection(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		firstLeader := c.waitForLeader()
		c.disconnect(firstLeader)
		secondLeader := c.waitForLeader()

		// The old leader's return must not disturb the new leader.
		c.reconnect(firstLeader)
		if c.waitForLeader() != secondLeader {
			c.fatal("the return of peer %d took the leadership from %d", firstLeader, secondLeader)
		}

		// Without a quorum there is no leader.
		follower := c.otherPeers(secondLeader)[0]
		c.disconnect(secondLeader, follower)
		c.wantNoLeader()

		c.reconnect(follower)
		c.waitForLeader()
		c.reconnect(secondLeader)
		c.waitForLeader()
	})
}

func TestManyElections(t *testing.T) {
	runScenario(t, 7 /* peers */, func(c *cluster) {
		c.waitForLeader()
		for range size.Choose(c.t, 4, 12) {
			absent := c.otherPeers(-1 /* all peers */)[:3]
			c.disconnect(absent...)
			c.waitForLeader()
			c.reconnect(absent...)
			c.waitForLeader()
			c.stopIfFailed()
		}
	})
}

// Leaders are disconnected again and again, on the worst network.
func TestElectionsInAStorm(t *testing.T) {
	runScenario(t, 5 /* peers */, func(c *cluster) {
		c.net.setFaults(allFaults)
		for range size.Choose(c.t, 4, 15) {
			leader := c.waitForLeader()
			c.disconnect(leader)
			c.waitForLeader()
			c.reconnect(leader)
		}
	})
}

// A leader that cannot reach any other peer steps down.
func TestLoneLeaderStepsDown(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		leader := c.waitForLeader()
		c.disconnect(leader)
		if !c.waitUntil(electionLimit, func() bool { _, isLeader := c.peers[leader].GetState(); return !isLeader }) {
			c.fatal("peer %d still leads, alone, after %v", leader, electionLimit)
		}
	})
}

func TestOnePeerAlone(t *testing.T) {
	runScenarioWithSnapshots(t, 1 /* peers */, 3 /* snapshotEvery */, func(c *cluster) {
		for n := 1; n <= 10; n++ {
			if index := c.commitOnPeers(1); index != n {
				c.fatal("command %d is at index %d", n, index)
			}
		}
		c.crash(0)
		c.start(0)
		c.waitUntilCaughtUp()
		if index := c.commitOnPeers(1); index != 11 {
			c.fatal("after a restart command 11 is at index %d", index)
		}
	})
}

// A command keeps the term in which it was started, even if it is delivered again
// after a restart. Kill does not close applyCh, so the test can close it afterwards.
func TestTermOfACommand(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		persister, commandTerm := &disk{}, 0
		for run := range 2 {
			applyCh := make(chan ApplyMsg)
			rf := Make(make([]ClientEnd, 1), 0, persister, applyCh)
			for run == 0 && commandTerm == 0 {
				time.Sleep(electionTimeout)
				_, commandTerm, _ = rf.Start([]byte("command"))
			}
			if m := <-applyCh; m.CommandIndex != 1 || m.CommandTerm != commandTerm {
				t.Errorf("run %d: command %d of term %d, want 1 of %d", run, m.CommandIndex, m.CommandTerm, commandTerm)
			}
			if term, _ := rf.GetState(); run == 1 && term <= commandTerm {
				t.Errorf("run %d is in term %d, want a term after %d", run, term, commandTerm)
			}
			rf.Kill()
			close(applyCh)
		}
	})
}

// Kill is final and may be called twice.
func TestKill(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		leader := c.waitForLeader()
		rf := c.peers[leader]
		c.crash(leader)
		rf.Kill()
		if index, _, isLeader := rf.Start([]byte("late")); isLeader || index != -1 {
			c.fatal("a dead peer leads: index %d", index)
		}
		if _, isLeader := rf.GetState(); isLeader {
			c.fatal("a dead peer leads")
		}
		rf.Snapshot(1, nil)
		var reply DeliverReply
		rf.Deliver(&DeliverArgs{From: (leader + 1) % 3, To: leader, Requests: []Request{{Term: 9, RequestVote: &RequestVote{}}}}, &reply)
		if len(reply.Answers) > 0 {
			c.fatal("a dead peer answers: %+v", reply)
		}
	})
}

// A peer whose applyCh is never read still accepts commands, and can be killed.
func TestAnUnreadApplyChannelBlocksNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		applyCh := make(chan ApplyMsg)
		rf := Make(make([]ClientEnd, 1), 0, &disk{}, applyCh)
		time.Sleep(2 * electionTimeout)
		for n := 1; n <= 100; n++ {
			if index, _, isLeader := rf.Start([]byte("x")); !isLeader || index != n {
				t.Fatalf("command %d is at index %d, leader %t", n, index, isLeader)
			}
		}
		synctest.Wait()
		rf.Kill()
		select {
		case m := <-applyCh:
			t.Fatalf("applyCh delivered %+v after Kill", m)
		default:
		}
	})
}

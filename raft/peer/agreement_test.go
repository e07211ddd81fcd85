package peer

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

func TestBasicAgreement(t *testing.T) {
	runScenario(t, 5 /* peers */, func(c *cluster) {
		for want := 1; want <= 3; want++ {
			if n, _ := c.checker.appliedBy(want); n > 0 {
				c.fatal("%d peers have command %d before it was started", n, want)
			}
			if index := c.commitOnPeers(5); index != want {
				c.fatal("command %d is at index %d", want, index)
			}
		}
	})
}

func TestFollowerFailure(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.commitOnPeers(3)
		leader := c.waitForLeader()
		followers := c.otherPeers(leader)
		c.disconnect(followers[0])
		c.commitOnPeers(2)
		time.Sleep(electionTimeout)
		c.commitOnPeers(2)

		c.disconnect(followers[1])
		c.wantNotCommitted(c.mustStart(leader))
	})
}

func TestLeaderFailure(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.commitOnPeers(3)
		firstLeader := c.waitForLeader()
		c.disconnect(firstLeader)
		c.commitOnPeers(2)
		time.Sleep(electionTimeout)
		c.commitOnPeers(2)

		secondLeader := c.waitForLeader()
		index, term := c.mustStart(secondLeader)
		c.disconnect(secondLeader)
		c.wantNotCommitted(index, term)
	})
}

// wantNotCommitted waits for a while, and fails if any peer applies the command at index.
func (c *cluster) wantNotCommitted(index, term int) {
	c.t.Helper()
	if c.waitUntil(2*electionTimeout, func() bool { n, _ := c.checker.appliedBy(index); return n > 0 }) {
		c.fatal("command %d of term %d is applied without a majority", index, term)
	}
}

// A follower that was disconnected catches up when it returns.
func TestAgreementAfterAFollowerReturns(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.commitOnPeers(3)
		absent := c.otherPeers(c.waitForLeader())[0]
		c.disconnect(absent)
		for range 4 {
			c.commitOnPeers(2)
		}
		time.Sleep(electionTimeout)
		c.commitOnPeers(2)

		c.reconnect(absent)
		c.commitOnPeers(3)
		time.Sleep(electionTimeout)
		c.commitOnPeers(3)
	})
}

// Without a majority nothing is committed. When the followers return, commands
// commit again, and all logs follow the new leader's.
func TestNoAgreementWithoutAMajority(t *testing.T) {
	runScenario(t, 5 /* peers */, func(c *cluster) {
		c.commitOnPeers(5)
		leader := c.waitForLeader()
		absent := c.otherPeers(leader)[:3]
		c.disconnect(absent...)
		index, term := c.mustStart(leader)
		if index != 2 {
			c.fatal("the second command is at index %d, want 2", index)
		}
		c.wantNotCommitted(index, term)

		c.reconnect(absent...)
		nextIndex, _ := c.mustStart(c.waitForLeader())
		if nextIndex != 2 && nextIndex != 3 {
			c.fatal("the first command after the return is at index %d, want 2 or 3", nextIndex)
		}
		c.commitOnPeers(5)
	})
}

// Concurrent calls of Start get distinct indexes without gaps, and all commands are committed.
func TestConcurrentStarts(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.retry(5, func() bool {
			leader := c.waitForLeader()
			lastIndex, term := c.mustStart(leader)
			indexes, commands, stable := c.startTogether(leader, term, size.Choose(c.t, 20, 200))
			if !stable {
				return false // The leader has changed, so try again.
			}
			sorted := slices.Sorted(slices.Values(indexes))
			for i, index := range sorted {
				if index != lastIndex+1+i {
					c.fatal("concurrent commands after %d got the indexes %v, want consecutive ones", lastIndex, sorted)
				}
			}
			for i := range indexes {
				if !c.waitUntil(agreementLimit, func() bool { return c.isCommitted(indexes[i], commands[i], 3) }) {
					return false
				}
			}
			return true
		})
	})
}

// startTogether starts n commands at a peer concurrently. The result stable is
// false if the peer was not the leader of the term throughout.
func (c *cluster) startTogether(leader, term, n int) (indexes []int, commands [][]byte, stable bool) {
	var mu sync.Mutex // mu guards indexes, commands and stable.
	var running sync.WaitGroup
	stable = true
	for i := range n {
		running.Go(func() {
			command := fmt.Appendf(nil, "concurrent %d.%d", term, i)
			index, commandTerm, isLeader := c.peers[leader].Start(command)
			mu.Lock()
			defer mu.Unlock()
			indexes, commands = append(indexes, index), append(commands, command)
			stable = stable && isLeader && commandTerm == term
		})
	}
	running.Wait()
	return indexes, commands, stable
}

// retry calls the function attempt until it returns true, at most the given
// number of times. It is for scenarios that need a stable leader.
func (c *cluster) retry(times int, attempt func() bool) {
	c.t.Helper()
	for range times {
		if attempt() {
			return
		}
		c.stopIfFailed()
	}
	c.fatal("no leadership lasted through any of %d attempts", times)
}

// A leader that was disconnected and kept accepting commands adopts the new leader's log.
func TestRejoinOfAPartitionedLeader(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.commitOnPeers(3)
		firstLeader := c.waitForLeader()
		c.disconnect(firstLeader)
		for range 3 {
			c.mustStart(firstLeader) // This command is never committed.
		}
		c.commitOnPeers(2)

		secondLeader := c.waitForLeader()
		c.disconnect(secondLeader)
		c.reconnect(firstLeader)
		c.commitOnPeers(2)

		c.reconnect(secondLeader)
		c.commitOnPeers(3)
	})
}

// Long conflicting logs, left by disconnected leaders, are reconciled in few
// round trips.
func TestBackUpOverLongConflictingLogs(t *testing.T) {
	runScenario(t, 5 /* peers */, func(c *cluster) {
		commandCount := size.Choose(c.t, 20, 50)
		c.commitOnPeers(5)

		// A leader with only one follower accepts many commands that are never committed.
		firstLeader := c.waitForLeader()
		rest := c.otherPeers(firstLeader)
		firstFollower, others := rest[0], rest[1:]
		c.disconnect(others...)
		for range commandCount {
			c.mustStart(firstLeader)
		}
		time.Sleep(electionTimeout / 2)
		c.disconnect(firstLeader, firstFollower)

		// The other three commit many commands.
		c.reconnect(others...)
		for range commandCount {
			c.commitOnPeers(3)
		}

		// One of those three is disconnected. That leaves no majority, so the next
		// commands are not committed.
		secondLeader := c.waitForLeader()
		absent := others[0]
		if absent == secondLeader {
			absent = others[1]
		}
		c.disconnect(absent)
		for range commandCount {
			c.mustStart(secondLeader)
		}
		time.Sleep(electionTimeout / 2)

		// Only three peers stay connected: the first leader, its follower, and the
		// peer that was just disconnected.
		c.disconnect(c.connectedPeers()...)
		c.reconnect(firstLeader, firstFollower, absent)
		callsBefore, _ := c.net.traffic(-1 /* all peers */)
		start := time.Now()
		for range commandCount {
			c.commitOnPeers(3)
		}

		c.reconnect(0, 1, 2, 3, 4)
		c.commitOnPeers(5)
		c.waitUntilCaughtUp()
		callsAfter, _ := c.net.traffic(-1 /* all peers */)
		limit := 200 + 12*commandCount + int(time.Since(start)/tickInterval)*5
		if calls := callsAfter - callsBefore; calls > limit {
			c.fatal("reconciling the logs took %d calls, more than %d", calls, limit)
		}
	})
}

// All commands are committed on a network that loses and delays messages.
func TestUnreliableAgreement(t *testing.T) {
	runScenario(t, 5 /* peers */, func(c *cluster) {
		c.net.setFaults(netFaults{lossy: true})
		var running sync.WaitGroup
		for round := range size.Choose(c.t, 10, 50) {
			for j := range 4 {
				command := fmt.Appendf(nil, "round %d, %d", round, j)
				running.Go(func() { c.startAnywhere(command) })
			}
			c.commitOnPeers(1)
		}
		running.Wait()
		c.net.setFaults(netFaults{})
		c.commitOnPeers(5)
		c.waitUntilCaughtUp()
	})
}

// Each command must be committed within agreementLimit, with all network faults at once and with crashing leaders.
func TestAgreementInAStorm(t *testing.T) {
	runScenario(t, 5 /* peers */, func(c *cluster) {
		c.net.setFaults(allFaults)
		for round := range size.Choose(c.t, 5, 25) {
			c.commitOnPeers(3)
			if round%3 == 0 {
				leader := c.waitForLeader()
				c.crash(leader)
				c.commitOnPeers(3)
				c.start(leader)
			}
		}
		c.commitOnPeers(5)
	})
}

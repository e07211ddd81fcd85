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
	scenario(t, 5, func(c *cluster) {
		for want := 1; want <= 3; want++ {
			if n, _ := c.checker.committed(want); n > 0 {
				c.fatal("%d peers have command %d before it was started", n, want)
			}
			if index := c.agree(5); index != want {
				c.fatal("command %d is at index %d", want, index)
			}
		}
	})
}

func TestFollowerFailure(t *testing.T) {
	scenario(t, 3, func(c *cluster) {
		c.agree(3)
		leader := c.leader()
		followers := c.others(leader)
		c.unlink(followers[0])
		c.agree(2)
		time.Sleep(electionTimeout)
		c.agree(2)

		c.unlink(followers[1])
		c.neverCommits(c.mustStart(leader))
	})
}

func TestLeaderFailure(t *testing.T) {
	scenario(t, 3, func(c *cluster) {
		c.agree(3)
		first := c.leader()
		c.unlink(first)
		c.agree(2)
		time.Sleep(electionTimeout)
		c.agree(2)

		second := c.leader()
		index, term := c.mustStart(second)
		c.unlink(second)
		c.neverCommits(index, term)
	})
}

// neverCommits checks that no peer applies the command at index for a while.
func (c *cluster) neverCommits(index, term int) {
	c.t.Helper()
	if c.until(2*electionTimeout, func() bool { n, _ := c.checker.committed(index); return n > 0 }) {
		c.fatal("command %d of term %d is applied without a majority", index, term)
	}
}

// A follower that was disconnected catches up when it returns.
func TestAgreementAfterAFollowerReturns(t *testing.T) {
	scenario(t, 3, func(c *cluster) {
		c.agree(3)
		absent := c.others(c.leader())[0]
		c.unlink(absent)
		for range 4 {
			c.agree(2)
		}
		time.Sleep(electionTimeout)
		c.agree(2)

		c.link(absent)
		c.agree(3)
		time.Sleep(electionTimeout)
		c.agree(3)
	})
}

// Without a majority nothing is committed. When the followers return, commands
// commit again, and all logs follow the new leader's.
func TestNoAgreementWithoutAMajority(t *testing.T) {
	scenario(t, 5, func(c *cluster) {
		c.agree(5)
		leader := c.leader()
		absent := c.others(leader)[:3]
		c.unlink(absent...)
		index, term := c.mustStart(leader)
		if index != 2 {
			c.fatal("the second command is at index %d", index)
		}
		c.neverCommits(index, term)

		c.link(absent...)
		next, _ := c.mustStart(c.leader())
		if next != 2 && next != 3 {
			c.fatal("the first command after the return is at index %d, want 2 or 3", next)
		}
		c.agree(5)
	})
}

// Concurrent calls of Start get distinct indexes without gaps, and all commands are committed.
func TestConcurrentStarts(t *testing.T) {
	scenario(t, 3, func(c *cluster) {
		c.retry(5, func() bool {
			leader := c.leader()
			lastIndex, term := c.mustStart(leader)
			indexes, commands, stable := c.startTogether(leader, term, size.Of(c.t, 20, 200))
			if !stable {
				return false // The leader has changed, so try again.
			}
			sorted := slices.Sorted(slices.Values(indexes))
			for i, index := range sorted {
				if index != lastIndex+1+i {
					c.fatal("concurrent commands after %d got indexes %v", lastIndex, sorted)
				}
			}
			for i := range indexes {
				if !c.until(agreementLimit, func() bool { return c.isCommitted(indexes[i], commands[i], 3) }) {
					return false
				}
			}
			return true
		})
	})
}

// startTogether starts n commands at a peer concurrently. It returns false if the
// peer was not the leader of the term throughout.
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

// retry repeats a scenario that needs a stable leader, until one attempt succeeds.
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
	scenario(t, 3, func(c *cluster) {
		c.agree(3)
		first := c.leader()
		c.unlink(first)
		for range 3 {
			c.mustStart(first) // This command is never committed.
		}
		c.agree(2)

		second := c.leader()
		c.unlink(second)
		c.link(first)
		c.agree(2)

		c.link(second)
		c.agree(3)
	})
}

// Long conflicting logs, left by disconnected leaders, are reconciled in few
// round trips.
func TestBackUpOverLongConflictingLogs(t *testing.T) {
	scenario(t, 5, func(c *cluster) {
		commandCount := size.Of(c.t, 20, 50)
		c.agree(5)

		// A leader with only one follower accepts many commands that are never committed.
		first := c.leader()
		rest := c.others(first)
		firstFollower, others := rest[0], rest[1:]
		c.unlink(others...)
		for range commandCount {
			c.mustStart(first)
		}
		time.Sleep(electionTimeout / 2)
		c.unlink(first, firstFollower)

		// The other three commit many commands.
		c.link(others...)
		for range commandCount {
			c.agree(3)
		}

		// One of those three is disconnected, so the next commands are not committed either.
		second := c.leader()
		absent := others[0]
		if absent == second {
			absent = others[1]
		}
		c.unlink(absent)
		for range commandCount {
			c.mustStart(second)
		}
		time.Sleep(electionTimeout / 2)

		// The first two peers return, together with the one that was just disconnected.
		c.unlink(c.alive()...)
		c.link(first, firstFollower, absent)
		callsBefore, _ := c.net.sent(-1)
		began := time.Now()
		for range commandCount {
			c.agree(3)
		}

		c.link(0, 1, 2, 3, 4)
		c.agree(5)
		c.caughtUp()
		callsAfter, _ := c.net.sent(-1)
		limit := 200 + 12*commandCount + int(time.Since(began)/tickInterval)*5
		if used := callsAfter - callsBefore; used > limit {
			c.fatal("reconciling the logs took %d calls, more than %d", used, limit)
		}
	})
}

// All commands are committed on a network that loses and delays messages.
func TestUnreliableAgreement(t *testing.T) {
	scenario(t, 5, func(c *cluster) {
		c.net.setFaults(netFaults{lossy: true})
		var running sync.WaitGroup
		for round := range size.Of(c.t, 10, 50) {
			for j := range 4 {
				command := fmt.Appendf(nil, "round %d, %d", round, j)
				running.Go(func() { c.startAnywhere(command) })
			}
			c.agree(1)
		}
		running.Wait()
		c.net.setFaults(netFaults{})
		c.agree(5)
		c.caughtUp()
	})
}

// Each command must be committed in time, with all network faults at once and with crashing leaders.
func TestAgreementInAStorm(t *testing.T) {
	scenario(t, 5, func(c *cluster) {
		c.net.setFaults(allFaults)
		for round := range size.Of(c.t, 5, 25) {
			c.agree(3)
			if round%3 == 0 {
				leader := c.leader()
				c.crash(leader)
				c.agree(3)
				c.start(leader)
			}
		}
		c.agree(5)
	})
}

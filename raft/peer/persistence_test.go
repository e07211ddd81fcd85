package peer

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// restart crashes peers and brings them back.
func (c *cluster) restart(peers ...int) {
	for _, i := range peers {
		c.crash(i)
	}
	for _, i := range peers {
		c.start(i)
	}
}

func TestRestarts(t *testing.T) {
	scenario(t, 3, func(c *cluster) {
		c.agree(3)
		c.restart(0, 1, 2)
		c.agree(3)

		leader := c.leader()
		c.restart(leader)
		c.agree(3)

		leader = c.leader()
		c.crash(leader)
		c.agree(2)
		c.start(leader)
		c.caughtUp()

		follower := c.others(c.leader())[0]
		c.crash(follower)
		c.agree(2)
		c.start(follower)
		c.agree(3)
		if n := c.checker.length(); n < 6 {
			c.fatal("only %d of the six commands are in the log", n)
		}
	})
}

// Different majorities commit commands while the other peers are down.
func TestRestartsOfChangingMajorities(t *testing.T) {
	scenario(t, 5, func(c *cluster) {
		for range size.Of(c.t, 2, 5) {
			c.agree(5)
			first := c.leader()
			rest := c.others(first)
			c.crash(rest[0])
			c.crash(rest[1])
			c.agree(3)

			c.crash(first)
			c.crash(rest[2])
			c.crash(rest[3])
			c.start(rest[0])
			c.start(rest[1])
			time.Sleep(electionTimeout)
			c.start(rest[2])
			c.agree(3)

			c.start(rest[3])
			c.start(first)
		}
		c.agree(5)
	})
}

// A leader and a follower crash after they have committed a command with a third
// peer, which is disconnected later. The command stays committed.
func TestRestartOfALeaderWithAPartition(t *testing.T) {
	scenario(t, 3, func(c *cluster) {
		c.agree(3)
		leader := c.leader()
		rest := c.others(leader)
		c.unlink(rest[1])
		c.agree(2)
		c.crash(leader)
		c.crash(rest[0])
		c.link(rest[1])
		c.start(leader)
		c.agree(2)
		c.start(rest[0])
		c.agree(3)
	})
}

// TestFigure8 is a randomized version of Figure 8 of the Raft paper. Leaders crash with entries that may or may not be
// on a majority.
func TestFigure8(t *testing.T) {
	scenario(t, 5, func(c *cluster) {
		c.agree(1)
		running := 5
		for range size.Of(c.t, 60, 400) {
			leader := -1
			for i, rf := range c.peers {
				if rf == nil {
					continue
				}
				if _, _, leads := rf.Start(c.command()); leads {
					leader = i
				}
			}
			if c.net.intn(10) == 0 {
				time.Sleep(time.Duration(c.net.intn(500)) * time.Millisecond)
			} else {
				time.Sleep(time.Duration(c.net.intn(13)) * time.Millisecond)
			}
			if leader >= 0 && c.net.intn(2) == 0 {
				c.crash(leader)
				running--
			}
			if i := c.net.intn(5); running < 3 && c.peers[i] == nil {
				c.start(i)
				running++
			}
			c.stopIfFailed()
		}
		for i := range c.peers {
			if c.peers[i] == nil {
				c.start(i)
			}
		}
		c.agree(5)
	})
}

// TestFigure8Unreliable is like TestFigure8, but with partitions, on a network that loses and reorders messages.
func TestFigure8Unreliable(t *testing.T) {
	figure8(t, netFaults{lossy: true}, netFaults{lossy: true, reordering: true})
}

// TestFigure8InAStorm is like TestFigure8Unreliable, but with all network faults.
func TestFigure8InAStorm(t *testing.T) { figure8(t, netFaults{lossy: true, late: true}, allFaults) }

func figure8(t *testing.T, initial, later netFaults) {
	scenario(t, 5, func(c *cluster) {
		c.net.setFaults(initial)
		c.agree(1)
		rounds := size.Of(c.t, 100, 600)
		for n := range rounds {
			if n == rounds/5 {
				c.net.setFaults(later)
			}
			leader := -1
			for i, rf := range c.peers {
				if _, _, leads := rf.Start(c.command()); leads && c.linked[i] {
					leader = i
				}
			}
			if c.net.intn(10) == 0 {
				time.Sleep(time.Duration(c.net.intn(500)) * time.Millisecond)
			} else {
				time.Sleep(time.Duration(c.net.intn(13)) * time.Millisecond)
			}
			if leader >= 0 && c.net.intn(2) == 0 {
				c.unlink(leader)
			}
			if i := c.net.intn(5); len(c.alive()) < 3 && !c.linked[i] {
				c.link(i)
			}
			c.stopIfFailed()
		}
		c.link(0, 1, 2, 3, 4)
		c.agree(5)
	})
}

func TestChurn(t *testing.T) { churn(t, netFaults{}, 20) }

func TestUnreliableChurn(t *testing.T) { churn(t, netFaults{lossy: true}, 5) }

// With all faults and half of the peers down, it is acceptable that nothing is committed.
func TestChurnInAStorm(t *testing.T) { churn(t, allFaults, 0) }

// churn crashes, restarts, disconnects and reconnects peers while clients write. In the end, every command that a
// client saw committed must be in the log. There must be at least minConfirmed such commands. The quiet period after
// the churn is long enough to commit that many.
func churn(t *testing.T, faults netFaults, minConfirmed int) {
	scenario(t, 5, func(c *cluster) {
		c.agree(5)
		c.net.setFaults(faults)
		clients := newClients(c, 3)
		for range size.Of(c.t, 6, 20) {
			c.churnOnce(clients)
			time.Sleep(time.Duration(100+c.net.intn(600)) * time.Millisecond)
			c.stopIfFailed()
		}
		clients.lock.Lock()
		for i := range c.peers {
			if c.peers[i] == nil {
				c.start(i)
			}
		}
		c.link(0, 1, 2, 3, 4)
		clients.lock.Unlock()
		// Give the clients a quiet period, because the churn may never have left a stable majority.
		time.Sleep(3 * electionTimeout)
		confirmed := clients.stop()
		c.net.setFaults(netFaults{})
		c.agree(5)
		c.caughtUp()
		for index, command := range confirmed {
			if !c.isCommitted(index, []byte(command), 5) {
				c.fatal("command %d, %q, was confirmed to a client and is gone", index, command)
			}
		}
		if len(confirmed) < minConfirmed {
			c.fatal("through the whole churn only %d commands were confirmed", len(confirmed))
		}
		c.t.Logf("%d commands confirmed, %d in the log", len(confirmed), c.checker.length())
	})
}

func (c *cluster) churnOnce(clients *clients) {
	clients.lock.Lock()
	defer clients.lock.Unlock()
	if i := c.net.intn(5); c.net.intn(10) < 2 {
		c.unlink(i)
	}
	if i := c.net.intn(5); c.net.intn(10) < 5 {
		if c.peers[i] == nil {
			c.start(i)
		}
		c.link(i)
	}
	if i := c.net.intn(5); c.net.intn(10) < 2 {
		c.crash(i)
	}
}

// clients write continuously. Each client has one command in progress at a time.
type clients struct {
	c *cluster
	// lock guards the cluster's peers while a client uses them.
	lock    sync.RWMutex
	running sync.WaitGroup
	ended   atomic.Bool

	// mu guards confirmed.
	mu        sync.Mutex
	confirmed map[int]string
}

func newClients(c *cluster, n int) *clients {
	cl := &clients{c: c, confirmed: make(map[int]string)}
	for id := range n {
		cl.running.Go(func() { cl.write(id) })
	}
	return cl
}

func (cl *clients) stop() map[int]string {
	cl.ended.Store(true)
	cl.running.Wait()
	return cl.confirmed
}

func (cl *clients) write(id int) {
	for n := 0; !cl.ended.Load() && !cl.c.checker.hasFailed(); n++ {
		command := fmt.Sprintf("client %d writes %d", id, n)
		index := cl.start(command)
		// Wait a while for the command to commit. If it does not, its outcome is unknown, and the client moves on.
		for range 40 {
			time.Sleep(time.Duration(10+cl.c.net.intn(60)) * time.Millisecond)
			if index > 0 && cl.c.isCommitted(index, []byte(command), 1) {
				cl.mu.Lock()
				cl.confirmed[index] = command
				cl.mu.Unlock()
				break
			}
		}
	}
}

// start tries every running peer, because a client does not know which one is
// disconnected.
func (cl *clients) start(command string) int {
	cl.lock.RLock()
	defer cl.lock.RUnlock()
	index := -1
	for _, rf := range cl.c.peers {
		if rf == nil {
			continue
		}
		if i, _, leads := rf.Start([]byte(command)); leads {
			index = i
		}
	}
	return index
}

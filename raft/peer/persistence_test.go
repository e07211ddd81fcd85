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
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.commitOnPeers(3)
		c.restart(0, 1, 2)
		c.commitOnPeers(3)

		leader := c.waitForLeader()
		c.restart(leader)
		c.commitOnPeers(3)

		leader = c.waitForLeader()
		c.crash(leader)
		c.commitOnPeers(2)
		c.start(leader)
		c.waitUntilCaughtUp()

		follower := c.otherPeers(c.waitForLeader())[0]
		c.crash(follower)
		c.commitOnPeers(2)
		c.start(follower)
		c.commitOnPeers(3)
		if n := c.checker.logLength(); n < 6 {
			c.fatal("only %d of the six commands are in the log", n)
		}
	})
}

// Different majorities commit commands while the other peers are down.
func TestRestartsOfChangingMajorities(t *testing.T) {
	runScenario(t, 5 /* peers */, func(c *cluster) {
		for range size.Choose(c.t, 2, 5) {
			c.commitOnPeers(5)
			firstLeader := c.waitForLeader()
			rest := c.otherPeers(firstLeader)
			c.crash(rest[0])
			c.crash(rest[1])
			c.commitOnPeers(3)

			c.crash(firstLeader)
			c.crash(rest[2])
			c.crash(rest[3])
			c.start(rest[0])
			c.start(rest[1])
			time.Sleep(electionTimeout)
			c.start(rest[2])
			c.commitOnPeers(3)

			c.start(rest[3])
			c.start(firstLeader)
		}
		c.commitOnPeers(5)
	})
}

// A leader and a follower commit a command while the third peer is
// disconnected, and then both crash. The command must stay committed when the
// old leader restarts and forms a majority with the third peer.
func TestRestartOfALeaderWithAPartition(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.commitOnPeers(3)
		leader := c.waitForLeader()
		rest := c.otherPeers(leader)
		c.disconnect(rest[1])
		c.commitOnPeers(2)
		c.crash(leader)
		c.crash(rest[0])
		c.reconnect(rest[1])
		c.start(leader)
		c.commitOnPeers(2)
		c.start(rest[0])
		c.commitOnPeers(3)
	})
}

// TestFigure8 is a randomized version of Figure 8 of the Raft paper. Leaders crash with entries that may or may not be
// on a majority.
func TestFigure8(t *testing.T) {
	runScenario(t, 5 /* peers */, func(c *cluster) {
		c.commitOnPeers(1)
		running := 5
		for range size.Choose(c.t, 60, 400) {
			leader := -1
			for i, rf := range c.peers {
				if rf == nil {
					continue
				}
				if _, _, isLeader := rf.Start(c.newCommand()); isLeader {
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
		c.commitOnPeers(5)
	})
}

// TestFigure8Unreliable is like TestFigure8, but with partitions, on a network that loses and reorders messages.
func TestFigure8Unreliable(t *testing.T) {
	runFigure8(t, netFaults{lossy: true}, netFaults{lossy: true, reordering: true})
}

// TestFigure8InAStorm is like TestFigure8Unreliable, but with all network faults.
func TestFigure8InAStorm(t *testing.T) { runFigure8(t, netFaults{lossy: true, late: true}, allFaults) }

func runFigure8(t *testing.T, initialFaults, laterFaults netFaults) {
	runScenario(t, 5 /* peers */, func(c *cluster) {
		c.net.setFaults(initialFaults)
		c.commitOnPeers(1)
		rounds := size.Choose(c.t, 100, 600)
		for n := range rounds {
			if n == rounds/5 {
				c.net.setFaults(laterFaults)
			}
			leader := -1
			for i, rf := range c.peers {
				if _, _, isLeader := rf.Start(c.newCommand()); isLeader && c.connected[i] {
					leader = i
				}
			}
			if c.net.intn(10) == 0 {
				time.Sleep(time.Duration(c.net.intn(500)) * time.Millisecond)
			} else {
				time.Sleep(time.Duration(c.net.intn(13)) * time.Millisecond)
			}
			if leader >= 0 && c.net.intn(2) == 0 {
				c.disconnect(leader)
			}
			if i := c.net.intn(5); len(c.connectedPeers()) < 3 && !c.connected[i] {
				c.reconnect(i)
			}
			c.stopIfFailed()
		}
		c.reconnect(0, 1, 2, 3, 4)
		c.commitOnPeers(5)
	})
}

func TestChurn(t *testing.T) { runChurn(t, netFaults{}, 20 /* minConfirmed */) }

func TestUnreliableChurn(t *testing.T) { runChurn(t, netFaults{lossy: true}, 5 /* minConfirmed */) }

// With all faults and half of the peers down, it is acceptable that nothing is committed.
func TestChurnInAStorm(t *testing.T) { runChurn(t, allFaults, 0 /* minConfirmed */) }

// runChurn crashes, restarts, disconnects and reconnects peers while clients
// write. In the end, every command that a client saw committed must be in the
// log, and there must be at least minConfirmed such commands. A period without
// faults follows the churn, and is long enough to commit that many.
func runChurn(t *testing.T, faults netFaults, minConfirmed int) {
	runScenario(t, 5 /* peers */, func(c *cluster) {
		c.commitOnPeers(5)
		c.net.setFaults(faults)
		clients := newClients(c, 3)
		for range size.Choose(c.t, 6, 20) {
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
		c.reconnect(0, 1, 2, 3, 4)
		clients.lock.Unlock()
		// Give the clients a quiet period, because the churn may never have left a stable majority.
		time.Sleep(3 * electionTimeout)
		confirmed := clients.stop()
		c.net.setFaults(netFaults{})
		c.commitOnPeers(5)
		c.waitUntilCaughtUp()
		for index, command := range confirmed {
			if !c.isCommitted(index, []byte(command), 5) {
				c.fatal("command %d, %q, was confirmed to a client and is gone", index, command)
			}
		}
		if len(confirmed) < minConfirmed {
			c.fatal("through the whole churn only %d commands were confirmed", len(confirmed))
		}
		c.t.Logf("%d commands confirmed, %d in the log", len(confirmed), c.checker.logLength())
	})
}

func (c *cluster) churnOnce(clients *clients) {
	clients.lock.Lock()
	defer clients.lock.Unlock()
	if i := c.net.intn(5); c.net.intn(10) < 2 {
		c.disconnect(i)
	}
	if i := c.net.intn(5); c.net.intn(10) < 5 {
		if c.peers[i] == nil {
			c.start(i)
		}
		c.reconnect(i)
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
	stopped atomic.Bool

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
	cl.stopped.Store(true)
	cl.running.Wait()
	return cl.confirmed
}

func (cl *clients) write(id int) {
	for n := 0; !cl.stopped.Load() && !cl.c.checker.hasFailed(); n++ {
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

// start starts a command at every running peer, because a client does not know which
// ones are disconnected. It returns the index that a leader has assigned, or -1.
func (cl *clients) start(command string) int {
	cl.lock.RLock()
	defer cl.lock.RUnlock()
	index := -1
	for _, rf := range cl.c.peers {
		if rf == nil {
			continue
		}
		if i, _, isLeader := rf.Start([]byte(command)); isLeader {
			index = i
		}
	}
	return index
}

package peer

import (
	"bytes"
	"fmt"
	"testing"
	"time"
)

// Without faults, the bytes of a command are sent to each follower once.
func TestACommandIsSentToEachFollowerOnce(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.commitOnPeers(3)
		_, before := c.net.traffic(-1 /* all peers */)
		payload := 0
		for i := range 10 {
			command := append(fmt.Appendf(nil, "%d ", i), bytes.Repeat([]byte{byte('a' + i)}, 5000)...)
			if index := c.commitCommand(command, 3); index != i+2 {
				c.fatal("command %d is at index %d", i+2, index)
			}
			payload += len(command)
		}
		_, after := c.net.traffic(-1 /* all peers */)
		if sentBytes, limit := after-before, 2*payload+100_000; sentBytes > limit {
			c.fatal("ten commands of 5,000 bytes took %d bytes on the network, more than %d", sentBytes, limit)
		} else {
			c.t.Logf("ten commands of 5,000 bytes to two followers: %d bytes of overhead in addition to 2 times %d bytes of commands", sentBytes-2*payload, payload)
		}
	})
}

// A burst of large commands is not sent again while it is in flight.
func TestBytesOfABurst(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.commitOnPeers(3)
		leader := c.waitForLeader()
		_, before := c.net.traffic(-1 /* all peers */)
		const n, size = 100, 10_000
		last := 0
		for i := range n {
			command := append(fmt.Appendf(nil, "burst %d ", i), make([]byte, size)...)
			index, _, isLeader := c.peers[leader].Start(command)
			if !isLeader {
				c.fatal("peer %d does not lead any more", leader)
			}
			last = index
		}
		if !c.waitUntil(agreementLimit, func() bool { k, _ := c.checker.appliedBy(last); return k == 3 }) {
			c.fatal("the burst is not committed within %v", agreementLimit)
		}
		_, after := c.net.traffic(-1 /* all peers */)
		if sentBytes, limit := after-before, 2*n*size*11/10; sentBytes > limit {
			c.fatal("%d commands of %d bytes took %d bytes on the network, more than %d", n, size, sentBytes, limit)
		}
	})
}

// Elections, commits and idle time need few calls.
func TestNumberOfCalls(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		leader := c.waitForLeader()
		if calls, _ := c.net.traffic(-1 /* all peers */); calls < 1 || calls > 30 {
			c.fatal("the first election took %d calls, want 1 to 30", calls)
		}

		c.commitOnPeers(3)
		before, _ := c.net.traffic(-1 /* all peers */)
		const commandCount = 10
		last := 0
		for range commandCount {
			last, _ = c.mustStart(leader)
		}
		if !c.waitUntil(agreementLimit, func() bool { n, _ := c.checker.appliedBy(last); return n == 3 }) {
			c.fatal("command %d is not committed", last)
		}
		after, _ := c.net.traffic(-1 /* all peers */)
		if calls := after - before; calls > (commandCount+1+3)*3 {
			c.fatal("%d commands took too many calls: %d", commandCount, calls)
		}

		time.Sleep(time.Second)
		c.checkIdleCalls(leader, 1 /* senders */, 3 /* seconds */)
	})
}

// checkIdleCalls checks that a peer gets at most ten calls per second from each
// sender. It checks all peers except the leader, which is -1 if there is none. The
// argument senders is the number of peers that may call each of them.
func (c *cluster) checkIdleCalls(leader, senders, seconds int) {
	c.t.Helper()
	for range seconds {
		before := make([]int, len(c.peers))
		for i := range c.peers {
			before[i], _ = c.net.traffic(i)
		}
		time.Sleep(time.Second)
		for i := range c.peers {
			after, _ := c.net.traffic(i)
			if i != leader && after-before[i] > 10*senders {
				c.fatal("in an idle group, peer %d got %d calls in a second from %d others", i, after-before[i], senders)
			}
		}
	}
}

// A group without a quorum makes few calls too, even though most calls hang and the campaigns of its peers fail.
func TestIdleCallsWithoutAQuorum(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.net.setFaults(netFaults{hanging: true})
		leader := c.waitForLeader()
		c.disconnect(c.otherPeers(leader)...)
		time.Sleep(3 * electionTimeout)
		c.checkIdleCalls(-1 /* no leader */, 2 /* senders */, 10 /* seconds */)
	})
}

// While calls to one follower hang for seconds, the other peers continue. When that follower is reachable again, it
// catches up at once.
func TestHangingCallsHoldNothingUp(t *testing.T) {
	runScenario(t, 3 /* peers */, func(c *cluster) {
		c.net.setFaults(netFaults{hanging: true})
		c.commitOnPeers(3)
		absent := c.otherPeers(c.waitForLeader())[0]
		c.disconnect(absent)
		for range 20 {
			start := time.Now()
			c.commitOnPeers(2)
			if took := time.Since(start); took > time.Second {
				c.fatal("two peers took %v to agree while the calls to the third peer hung", took)
			}
			time.Sleep(200 * time.Millisecond)
		}
		c.reconnect(absent)
		start := time.Now()
		c.commitOnPeers(3)
		if took := time.Since(start); took > 2*time.Second {
			c.fatal("the third peer took %v to catch up", took)
		}
	})
}

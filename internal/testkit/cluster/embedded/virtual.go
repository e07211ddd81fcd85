package embedded

import (
	"fmt"
	"runtime/debug"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

// ClientHost is the address of all clients of a virtual cluster.
const ClientHost = "10.1.0.1"

const (
	// hangTimeout ends a test that would wait forever. Nodes keep virtual time running, so the runtime detects no
	// deadlock.
	hangTimeout = time.Hour
	// lingerMax is how long goroutines may outlive their node. A goroutine that is left after that fails the test.
	lingerMax = time.Minute
)

// Virtual runs a test in virtual time, with a cluster that has no nodes yet.
func Virtual[N Node](t *testing.T, start Starter[N], test func(*testing.T, *Cluster[N])) {
	t.Helper()
	now := time.Now()
	bubble.Test(t, func(t *testing.T) {
		// The virtual time of testing/synctest begins in the year 2000. Advance it to the present, so that it is not
		// earlier than the start of the process, and certificates are valid.
		time.Sleep(time.Until(now))
		test(t, InBubble(t, start))
	})
}

// InBubble returns a cluster without nodes, for a test that already runs in virtual time. The cluster has its own
// network.
func InBubble[N Node](t *testing.T, start Starter[N]) *Cluster[N] {
	network := memnet.New()
	clients := network.Host(ClientHost)
	var c *Cluster[N]
	hangTimer := time.AfterFunc(hangTimeout, func() {
		debug.SetTraceback("all")
		panic(fmt.Sprintf("%s has not ended after %v of virtual time. The nodes' logs end with:\n%s", t.Name(), hangTimeout, c.log))
	})
	t.Cleanup(func() {
		hangTimer.Stop()
		clients.Kill()
		time.Sleep(lingerMax)
	})
	c = OnLoopback(t, start)
	c.Net, c.clients, c.WaitForPreferredLeaders = network, clients, true
	return c
}

// Cut stops all traffic between two nodes, until Heal.
func (c *Cluster[N]) Cut(a, b int) {
	c.Net.Cut(c.Nodes[a].Host, c.Nodes[b].Host)
	c.Net.Cut(c.Nodes[b].Host, c.Nodes[a].Host)
}

// Isolate cuts a node off from all other nodes. Clients still reach it.
func (c *Cluster[N]) Isolate(i int) {
	for other := range c.Nodes {
		if other != i {
			c.Cut(i, other)
		}
	}
}

// Unplug cuts a node off from all other nodes and from the clients. To them it looks like a dead machine or a
// frozen process.
func (c *Cluster[N]) Unplug(i int) {
	c.Isolate(i)
	c.Net.Cut(c.Nodes[i].Host, ClientHost)
	c.Net.Cut(ClientHost, c.Nodes[i].Host)
}

// Heal ends all cuts.
func (c *Cluster[N]) Heal() { c.Net.HealAll() }

// SetDelay sets how long messages between any two nodes take.
func (c *Cluster[N]) SetDelay(d time.Duration) {
	for _, from := range c.Nodes {
		for _, to := range c.Nodes {
			if from != to {
				c.Net.SetDelay(from.Host, to.Host, d)
			}
		}
	}
}

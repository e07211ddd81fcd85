package reach

import (
	"math/rand/v2"
	"slices"
	"time"
)

// A new client needs the shard map before it can connect to a leader, so it waits for two handshakes in sequence. If the
// cluster is far, the Connector overlaps them: it connects to a few servers early, in case one of them is that leader.

const (
	// farDialTime is the time to open a socket from which a cluster counts as far. The kernel accepts sockets, so a node
	// that is only busy does not seem far, and gets no additional handshakes.
	farDialTime = 10 * time.Millisecond
	// aheadTime is how long an early connection is kept for a caller.
	aheadTime = 2 * time.Second
)

// connectAhead is called when a socket has opened. If that is the first one and took long, it starts attempts for
// Options.Ahead at the same address and at other servers, serversMax in all.
func (c *Connector) connectAhead(addr string, dialTime time.Duration) {
	if c.hasDialed.Swap(true) || dialTime < farDialTime || c.options.Ahead == "" {
		return
	}
	addrs := []string{addr}
	for _, i := range rand.Perm(len(c.options.Servers)) {
		if server := c.options.Servers[i]; len(addrs) < serversMax && !slices.Contains(addrs, server) {
			addrs = append(addrs, server)
		}
	}
	for _, server := range addrs {
		key := spareKey{Target{Addr: server}, c.options.Ahead}
		c.keepAsSpare(key, c.start(key, aheadTime))
	}
}

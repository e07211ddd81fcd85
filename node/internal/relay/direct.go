package relay

import (
	"maps"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// probeDelay is how long a connection with outstanding requests may receive nothing before its node is pinged.
	probeDelay = 150 * time.Millisecond
	// idleProbeDelay is how long an idle connection to an unresponsive node stays open.
	idleProbeDelay = 2 * time.Second
	// unusedTime is how long an idle connection stays open if its owner retries requests and its node is not being
	// pinged. Without this limit, a node would exchange keepalives forever with every node that it has ever called.
	unusedTime = time.Minute
)

func (r *Relay) probeAfter() time.Duration { return probeDelay + r.options.Pings.Lateness() }

// directConn is a direct connection to a node. It detects half-open connections, on which requests would hang for a
// long time. If a response is overdue, it starts pings to the node, and closes itself if they fail.
type directConn struct {
	net.Conn
	route *Route
	addr  string
	// to is the ID of the node at addr, or 0 while that is unknown.
	to     atomic.Uint64
	opened time.Time
	// readAt is when bytes last arrived, as an offset from opened.
	readAt atomic.Int64

	// route.mu guards the fields below.

	// timer calls check.
	timer *time.Timer
	// waitingSince is when the connection began to wait for data. It is zero if no data is expected.
	waitingSince time.Time
	// suspect is true if the connection must be checked even without outstanding requests.
	suspect bool
	// usedAt is when the connection last stopped waiting for data.
	usedAt time.Time
	closed bool
}

// trackDirect makes conn the route's direct connection. to is 0 if the node at addr is unknown.
func (t *Route) trackDirect(to raft.NodeID, addr string, conn net.Conn) net.Conn {
	c := &directConn{Conn: conn, route: t, addr: addr, opened: time.Now()}
	c.to.Store(uint64(to))
	t.mu.Lock()
	t.direct = c
	if t.pending > 0 {
		c.scheduleCheckLocked(t.relay.probeAfter())
	}
	t.mu.Unlock()
	t.relay.mu.Lock()
	defer t.relay.mu.Unlock()
	t.relay.direct[c] = struct{}{}
	return c
}

// node returns the node at the other end, or 0 if the shard map does not list it yet. A connection can be older than
// that entry: a node joins its cluster over one, and keeps using it afterwards. The caller must hold no lock.
func (c *directConn) node() raft.NodeID {
	if c.to.Load() == 0 {
		if id, known := c.route.relay.peerAt(c.addr); known {
			c.to.Store(uint64(id))
		}
	}
	return raft.NodeID(c.to.Load())
}

// Sent adds to the number of outstanding requests. The caller must later report each of them to Answered. Sent(0)
// reports a message that may get no response; any sign of life from the node then ends the wait.
func (t *Route) Sent(requests int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pending += requests
	if c := t.direct; c != nil {
		if c.waitingSince.IsZero() || t.pending == requests && requests > 0 {
			c.waitingSince = time.Time{}
			c.scheduleCheckLocked(t.relay.probeAfter())
		}
		c.suspect = c.suspect || requests == 0
	}
}

// Answered subtracts requests that have completed or were abandoned.
func (t *Route) Answered(requests int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pending = max(0, t.pending-requests)
	if c := t.direct; c != nil && t.pending == 0 && !c.suspect {
		c.stopLocked()
	}
}

// scheduleCheckLocked arms the timer that calls check.
func (c *directConn) scheduleCheckLocked(after time.Duration) {
	if c.closed {
		return
	}
	if c.waitingSince.IsZero() {
		c.waitingSince = time.Now()
	}
	if c.timer == nil {
		c.timer = time.AfterFunc(after, c.check)
		return
	}
	c.timer.Reset(after)
}

func (c *directConn) stopLocked() {
	c.waitingSince = time.Time{}
	c.suspect = false
	c.usedAt = time.Now()
	switch {
	case c.timer == nil:
	case c.route.resends && !c.closed:
		c.timer.Reset(unusedTime)
	default:
		c.timer.Stop()
	}
}

func (c *directConn) check() {
	if c.shouldClose() {
		c.Close()
	}
}

// shouldClose reports whether the connection has been idle for too long, or waits for a node that does not respond to
// pings. If not, it schedules the next check if one is needed.
func (c *directConn) shouldClose() bool {
	t := c.route
	to := c.node()
	pings := c.route.relay.options.Pings
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.waitingSince.IsZero() {
		unused := t.resends && time.Since(c.usedAt) >= unusedTime
		if unused && pings.Alive(to) {
			c.stopLocked()
			return false
		}
		return unused
	}
	if read := c.opened.Add(time.Duration(c.readAt.Load())); read.After(c.waitingSince) {
		c.waitingSince = read
		c.suspect = false
	}
	left := t.relay.probeAfter() - time.Since(c.waitingSince)
	switch {
	case t.pending == 0 && (!c.suspect || to == 0 || pings.Alive(to)):
		c.stopLocked()
	case left > 0:
		c.scheduleCheckLocked(left)
	case to == 0:
		c.scheduleCheckLocked(pingInterval)
	case pings.Silent(to):
		return true
	case pings.Alive(to):
		// A long interval is enough, because PeerDown is called if the node stops responding.
		pings.Ask(to)
		c.scheduleCheckLocked(pingInterval)
	default:
		pings.Ask(to)
		c.scheduleCheckLocked(pollInterval)
	}
	return false
}

// pingInterval is the time between two calls of Pings.Ask for a node that responds.
const pingInterval = time.Second

func (c *directConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.readAt.Store(int64(time.Since(c.opened)))
	}
	return n, err
}

// Close closes the connection.
func (c *directConn) Close() error {
	t := c.route
	t.mu.Lock()
	c.closed = true
	c.stopLocked()
	t.mu.Unlock()
	t.relay.mu.Lock()
	delete(t.relay.direct, c)
	t.relay.mu.Unlock()
	return c.Conn.Close()
}

// PeerDown reports that a node has stopped responding to pings. Direct connections with an overdue response are closed
// now, so that their owners dial again. The others are closed only if the node stays unresponsive.
func (r *Relay) PeerDown(node raft.NodeID) {
	r.mu.Lock()
	conns := slices.Collect(maps.Keys(r.direct))
	r.mu.Unlock()
	for _, c := range conns {
		if c.node() == node {
			c.markSuspect()
		}
	}
}

func (c *directConn) markSuspect() {
	t := c.route
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.waitingSince.IsZero() {
		c.suspect = true
		c.scheduleCheckLocked(idleProbeDelay + t.relay.options.Pings.Lateness())
		return
	}
	c.scheduleCheckLocked(0)
}

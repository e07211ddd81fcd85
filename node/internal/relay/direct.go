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

// directConn is a direct connection to a node. It detects half-open connections, on which requests would hang for a long
// time. If a response is overdue, it starts pings to the node, and closes itself if they fail. Its owner is whoever has
// dialed it through a Route, such as a gRPC client.
type directConn struct {
	net.Conn
	route *Route
	addr  string
	// target is the ID of the node at addr, or 0 while that is unknown.
	target   atomic.Uint64
	openedAt time.Time
	// readAt is when bytes last arrived, as an offset from openedAt.
	readAt atomic.Int64

	// route.mu guards the fields below.

	// timer calls check.
	timer *time.Timer
	// waitingSince is when the connection began to wait for data. It is zero if no data is expected.
	waitingSince time.Time
	// isSuspect is true if the connection must be checked even without outstanding requests.
	isSuspect bool
	// usedAt is when the connection last stopped waiting for data.
	usedAt time.Time
	closed bool
}

// trackDirect makes conn the route's direct connection. target is 0 if the node at addr is unknown.
func (rt *Route) trackDirect(target raft.NodeID, addr string, conn net.Conn) net.Conn {
	c := &directConn{Conn: conn, route: rt, addr: addr, openedAt: time.Now()}
	c.target.Store(uint64(target))
	rt.mu.Lock()
	rt.direct = c
	if rt.pending > 0 {
		c.scheduleCheckLocked(rt.relay.probeAfter())
	}
	rt.mu.Unlock()
	rt.relay.mu.Lock()
	defer rt.relay.mu.Unlock()
	rt.relay.direct[c] = struct{}{}
	return c
}

// node returns the node at the other end, or 0 if the shard map does not list it yet. A connection can be older than
// that entry: a node joins its cluster over one, and keeps using it afterwards. The caller must hold no lock.
func (c *directConn) node() raft.NodeID {
	if c.target.Load() == 0 {
		if id, known := c.route.relay.peerAt(c.addr); known {
			c.target.Store(uint64(id))
		}
	}
	return raft.NodeID(c.target.Load())
}

// RequestsSent adds to the number of outstanding requests. The caller must later report each of them to RequestsEnded. A count of 0
// reports a message that may get no response; any sign of life from the node then ends the wait for that response.
func (rt *Route) RequestsSent(requests int) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.pending += requests
	if c := rt.direct; c != nil {
		areFirstRequests := rt.pending == requests && requests > 0
		if c.waitingSince.IsZero() || areFirstRequests {
			c.waitingSince = time.Time{}
			c.scheduleCheckLocked(rt.relay.probeAfter())
		}
		c.isSuspect = c.isSuspect || requests == 0
	}
}

// RequestsEnded subtracts requests that have completed or were abandoned.
func (rt *Route) RequestsEnded(requests int) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.pending = max(0, rt.pending-requests)
	if c := rt.direct; c != nil && rt.pending == 0 && !c.isSuspect {
		c.stopWaitingLocked()
	}
}

// scheduleCheckLocked arms the timer that calls check.
func (c *directConn) scheduleCheckLocked(delay time.Duration) {
	if c.closed {
		return
	}
	if c.waitingSince.IsZero() {
		c.waitingSince = time.Now()
	}
	if c.timer == nil {
		c.timer = time.AfterFunc(delay, c.check)
		return
	}
	c.timer.Reset(delay)
}

// stopWaitingLocked records that the connection expects no data any more. If the owner retries requests, the timer
// then checks whether the connection stays unused.
func (c *directConn) stopWaitingLocked() {
	c.waitingSince = time.Time{}
	c.isSuspect = false
	c.usedAt = time.Now()
	switch {
	case c.timer == nil:
	case c.route.ownerResends && !c.closed:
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
	rt := c.route
	target := c.node()
	pings := c.route.relay.options.Pings
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if c.waitingSince.IsZero() {
		isUnused := rt.ownerResends && time.Since(c.usedAt) >= unusedTime
		if isUnused && pings.Alive(target) {
			c.stopWaitingLocked()
			return false
		}
		return isUnused
	}
	if lastRead := c.openedAt.Add(time.Duration(c.readAt.Load())); lastRead.After(c.waitingSince) {
		c.waitingSince = lastRead
		c.isSuspect = false
	}
	remaining := rt.relay.probeAfter() - time.Since(c.waitingSince)
	switch {
	case rt.pending == 0 && (!c.isSuspect || target == 0 || pings.Alive(target)):
		c.stopWaitingLocked()
	case remaining > 0:
		c.scheduleCheckLocked(remaining)
	case target == 0:
		c.scheduleCheckLocked(pingInterval)
	case pings.Silent(target):
		return true
	case pings.Alive(target):
		// A long interval is enough, because PeerDown is called if the node stops responding.
		pings.Ask(target)
		c.scheduleCheckLocked(pingInterval)
	default:
		pings.Ask(target)
		c.scheduleCheckLocked(pollInterval)
	}
	return false
}

// pingInterval is the time between two calls of Pings.Ask for a node that responds.
const pingInterval = time.Second

func (c *directConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.readAt.Store(int64(time.Since(c.openedAt)))
	}
	return n, err
}

// Close closes the connection.
func (c *directConn) Close() error {
	rt := c.route
	rt.mu.Lock()
	c.closed = true
	c.stopWaitingLocked()
	rt.mu.Unlock()
	rt.relay.mu.Lock()
	delete(rt.relay.direct, c)
	rt.relay.mu.Unlock()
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
	rt := c.route
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if c.waitingSince.IsZero() {
		c.isSuspect = true
		c.scheduleCheckLocked(idleProbeDelay + rt.relay.options.Pings.Lateness())
		return
	}
	c.scheduleCheckLocked(0)
}

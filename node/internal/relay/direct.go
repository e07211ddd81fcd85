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
	// doubtTime is how long a connection may bring nothing, while an answer is due, before its node is pinged.
	doubtTime = 150 * time.Millisecond
	// idleDoubtTime is how long a connection to a silent node stays open if no answer is due.
	idleDoubtTime = 2 * time.Second
	// unusedTime is how long a connection without requests stays open if its owner resends and its node
	// is not pinged. Otherwise a node would for ever exchange keepalives with all that it has once asked.
	unusedTime = time.Minute
)

func (r *Relay) doubtAfter() time.Duration { return doubtTime + r.options.Pings.Lateness() }

// directConn is a direct connection to a node. It may be half open, and what waits for an answer over it
// would wait for long. So if an answer is overdue it has the node pinged, and closes itself if that is silent.
type directConn struct {
	net.Conn
	route *Route
	addr  string
	// to is the ID of the node at addr, or 0 while that is unknown.
	to     atomic.Uint64
	opened time.Time
	readAt atomic.Int64 // when bytes last arrived, as the time since opened

	// The route's lock guards these.
	timer   *time.Timer // calls look
	since   time.Time   // since when bytes are due; zero: none are
	doubted bool        // a look is due even if no request is pending
	usedAt  time.Time   // when bytes were last due
	closed  bool
}

// keep makes conn the route's direct connection. to is 0 if the node at addr is unknown.
func (t *Route) keep(to raft.NodeID, addr string, conn net.Conn) net.Conn {
	c := &directConn{Conn: conn, route: t, addr: addr, opened: time.Now()}
	c.to.Store(uint64(to))
	t.mu.Lock()
	t.direct = c
	if t.pending > 0 {
		c.watchLocked(t.relay.doubtAfter())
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
		if id, known := c.route.relay.asksFor(c.addr); known {
			c.to.Store(uint64(id))
		}
	}
	return raft.NodeID(c.to.Load())
}

// Sent counts requests that are sent. Answered must follow for each. With 0 it tells of a message
// that may get no answer: then one sign of life is enough.
func (t *Route) Sent(requests int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pending += requests
	if c := t.direct; c != nil {
		if c.since.IsZero() || t.pending == requests && requests > 0 {
			c.since = time.Time{}
			c.watchLocked(t.relay.doubtAfter())
		}
		c.doubted = c.doubted || requests == 0
	}
}

// Answered counts requests that are answered, or that nobody waits for any more.
func (t *Route) Answered(requests int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pending = max(0, t.pending-requests)
	if c := t.direct; c != nil && t.pending == 0 && !c.doubted {
		c.stopLocked()
	}
}

// watchLocked has look called after a time.
func (c *directConn) watchLocked(after time.Duration) {
	if c.closed {
		return
	}
	if c.since.IsZero() {
		c.since = time.Now()
	}
	if c.timer == nil {
		c.timer = time.AfterFunc(after, c.look)
		return
	}
	c.timer.Reset(after)
}

func (c *directConn) stopLocked() {
	c.since, c.doubted, c.usedAt = time.Time{}, false, time.Now()
	switch {
	case c.timer == nil:
	case c.route.resends && !c.closed:
		c.timer.Reset(unusedTime)
	default:
		c.timer.Stop()
	}
}

func (c *directConn) look() {
	if c.isUseless() {
		c.Close()
	}
}

// isUseless reports whether the connection is unused, or has brought nothing for too long while its node is
// silent. Otherwise it plans the next look, if one is needed.
func (c *directConn) isUseless() bool {
	t, to, pings := c.route, c.node(), c.route.relay.options.Pings
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.since.IsZero() {
		unused := t.resends && time.Since(c.usedAt) >= unusedTime
		if unused && pings.Alive(to) {
			c.stopLocked()
			return false
		}
		return unused
	}
	if read := c.opened.Add(time.Duration(c.readAt.Load())); read.After(c.since) {
		c.since, c.doubted = read, false
	}
	left := t.relay.doubtAfter() - time.Since(c.since)
	switch {
	case t.pending == 0 && (!c.doubted || to == 0 || pings.Alive(to)):
		c.stopLocked()
	case left > 0:
		c.watchLocked(left)
	case to == 0:
		c.watchLocked(askAgain)
	case pings.Silent(to):
		return true
	case pings.Alive(to): // PeerDown tells if that ends
		pings.Ask(to)
		c.watchLocked(askAgain)
	default:
		pings.Ask(to)
		c.watchLocked(lookEvery)
	}
	return false
}

// askAgain is the time between two calls of Pings.Ask for a node that responds.
const askAgain = time.Second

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

// PeerDown tells that a node has become silent. Direct connections on which an answer is overdue end now,
// so that their owners dial again. The others end only if the node stays silent.
func (r *Relay) PeerDown(node raft.NodeID) {
	r.mu.Lock()
	conns := slices.Collect(maps.Keys(r.direct))
	r.mu.Unlock()
	for _, c := range conns {
		if c.node() == node {
			c.doubt()
		}
	}
}

func (c *directConn) doubt() {
	t := c.route
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.since.IsZero() {
		c.doubted = true
		c.watchLocked(idleDoubtTime + t.relay.options.Pings.Lateness())
		return
	}
	c.watchLocked(0)
}

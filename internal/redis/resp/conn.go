package resp

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/finder"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/tracking"
)

// conn is a connection. Its reader owns the fields. Other goroutines may use those that never change, such as id, nc,
// pipe, mailbox and gone, and those that have a lock: profile and subs.
type conn struct {
	port
	server *Server
	nc     net.Conn
	// host is the client's address without the port.
	host        string
	owner       *admit.Owner
	id          uint64
	connectedAt time.Time
	input       *input
	pipe        *pipe
	output      *output
	job         job

	mailbox   *mailbox
	redirects finder.Redirects
	// usesMulti is true once a client of the finder port has begun a transaction.
	usesMulti bool

	forwarding forwardingCounter
	limits     userLimits

	// reviewedTable is the user table against which the reader last checked the connection; see reviewIfChanged.
	reviewedTable *access.Table
	// needsDefaultReport is true if the client uses the default user without a password and has not been reported to
	// Options.Access yet.
	needsDefaultReport bool

	session connState
	// subs is nil until the client subscribes. Changing it requires login.mu.
	subs *subscriber
	// quits is true if the connection closes after the pending replies.
	quits bool

	// gone is closed by giveUp and disconnect.
	gone     chan struct{}
	goneOnce sync.Once

	profile profile
}

// port is what differs between the Redis port and the finder port.
type port struct {
	commands *commandTable
	// finder is nil at the Redis port.
	finder *finder.Finder
}

// topology returns the current list of nodes and their hash slots. It must be called only at the finder port.
func (p *port) topology() *finder.Topology { return p.finder.Topology() }

// mode returns the server mode that HELLO and INFO report.
func (p *port) mode() string {
	if p.finder != nil {
		return "cluster"
	}
	return "standalone"
}

// connState is what a client has set for its connection. RESET resets it.
type connState struct {
	resp3      bool
	database   int
	mute       mute
	name       string
	library    string
	libraryVer string
	// tx is non-nil between MULTI and EXEC.
	tx      *transaction
	watched []watchedKey
	// tracker is nil unless client-side caching is on.
	tracker *tracking.Tracker

	// These reservations hold the memory of the watched keys and of the tracker.
	watchedMemory, trackerMemory reservation
}

// mute is the mode that CLIENT REPLY has set.
type mute uint8

const (
	muteNone mute = iota
	// muteOff suppresses replies until CLIENT REPLY ON.
	muteOff
	// muteNext suppresses the reply to the next command.
	muteNext
)

func newConn(s *Server, nc net.Conn, p port, id uint64) *conn {
	c := &conn{
		port:        p,
		server:      s,
		nc:          nc,
		id:          id,
		connectedAt: time.Now(),
		gone:        make(chan struct{}),
	}
	c.host = access.HostIn(fmt.Sprint(nc.RemoteAddr()))
	c.owner = s.pool.gate.Connect(admit.Redis, fmt.Sprint(nc.RemoteAddr()), c.disconnect)
	c.pipe = newPipe(s.backend.NewLane(), &s.cluster, s.pool, c.owner, s.options.RequestTimeout)
	c.pipe.keepsOrder = p.finder == nil
	c.job.c = c
	c.forwarding.backend = s.backend
	c.mailbox = &mailbox{pipe: c.pipe, login: new(login), giveUp: c.dropSlow, finder: p.finder}
	if addr, isTCP := nc.RemoteAddr().(*net.TCPAddr); isTCP && p.finder != nil {
		c.mailbox.clientAddr = addr.AddrPort().Addr().Unmap()
	}
	c.output = newOutput(nc, c.pipe, s)
	c.input = newInput(&c.output.socket, s)
	c.pipe.input = c.input
	c.pipe.stallTime = s.options.WriteTimeout / 4
	c.pipe.replies.recorder = recorder{stats: &s.stats, nc: nc, profile: &c.profile, login: c.mailbox.login}
	c.resetSession()
	c.updateProfile(nil)
	return c
}

// connectionBytes is the memory of an idle connection, including its goroutine stacks and a blocked command; see
// BenchmarkIdleConnection. tlsBytes is the additional memory for TLS.
const (
	connectionBytes = 32 << 10
	tlsBytes        = 16 << 10
)

// reserve reserves the memory of the connection itself.
func (c *conn) reserve() error {
	if _, usesTLS := c.nc.(handshaker); usesTLS {
		return c.owner.ReserveConnection(connectionBytes + tlsBytes)
	}
	return c.owner.ReserveConnection(connectionBytes)
}

// nameOwner reports the client's name to the admission gate.
func (c *conn) nameOwner() { c.owner.SetName(cmp.Or(c.session.name, c.session.library)) }

// resetSession sets the state of a new connection, except for its user.
func (c *conn) resetSession() {
	c.endSubscriptions()
	c.endTransaction()
	c.endTracking()
	c.session = connState{}
	c.nameOwner()
	c.setProtocol(false /* resp3 */)
}

// subscribed reports whether the client has subscriptions. In RESP 2 that restricts the commands it may send.
func (c *conn) subscribed() bool {
	return c.subs != nil && c.subs.count(pubsub.Channels)+c.subs.count(pubsub.ShardChannels) > 0
}

// setProtocol selects RESP 2 or RESP 3.
func (c *conn) setProtocol(resp3 bool) {
	c.session.resp3 = resp3
	c.mailbox.resp3.Store(resp3)
}

// endSubscriptions ends all subscriptions, without confirmations.
func (c *conn) endSubscriptions() {
	if c.subs != nil {
		c.subs.unsubscribeAll()
		c.mailbox.login.mu.Lock()
		defer c.mailbox.login.mu.Unlock()
		c.subs = nil
	}
}

// endTracking ends client-side caching.
func (c *conn) endTracking() {
	if t := c.session.tracker; t != nil {
		c.server.trackers.Remove(t)
		c.server.feed.Leave()
		c.session.tracker = nil
		c.session.trackerMemory.release(c.owner)
	}
}

// redirectID is the ID of the connection that gets the client's invalidations: 0 for its own, -1 if it caches nothing.
func (c *conn) redirectID() int64 {
	if c.session.tracker == nil {
		return -1
	}
	return int64(c.session.tracker.RedirectID)
}

// giveUp ends the connection without waiting for replies.
func (c *conn) giveUp() {
	c.goneOnce.Do(func() { close(c.gone) })
	c.pipe.abandon()
	c.nc.Close()
}

// disconnect is like giveUp, but closes the socket in the background, because that may block.
func (c *conn) disconnect() {
	c.pipe.abandon()
	c.goneOnce.Do(func() {
		close(c.gone)
		go c.nc.Close()
	})
}

// dropSlow disconnects a client that reads its messages too slowly.
func (c *conn) dropSlow() {
	c.server.stats.slowSubscribers.Add(1)
	c.server.options.Logger.Warn("resp: disconnected a subscriber that reads its messages too slowly", "client", c.nc.RemoteAddr())
	c.giveUp()
}

// updateProfile updates what CLIENT LIST shows.
func (c *conn) updateProfile(lastCommand *command) {
	snapshot := profileSnapshot{
		takenAt: time.Now(), command: lastCommand, queued: -1, resp3: c.session.resp3, database: c.session.database,
		name: c.session.name, library: c.session.library, version: c.session.libraryVer, redirect: c.redirectID(),
	}
	if c.session.tx != nil {
		snapshot.queued = len(c.session.tx.queued)
	}
	if c.subs != nil {
		for i, names := range c.subs.names {
			snapshot.subs[i] = len(names)
		}
	}
	c.profile.set(snapshot)
}

// describe is the connection's line of CLIENT LIST.
func (c *conn) describe(now time.Time) string {
	s := c.profile.get()
	name := "NULL"
	version := 2
	if s.command != nil {
		name = s.command.Name
	}
	if s.resp3 {
		version = 3
	}
	flags := "N"
	if s.queued >= 0 {
		flags = "x"
	}
	if s.subscribed() {
		flags = "P"
	}
	if s.isBlocked {
		flags = strings.TrimPrefix(flags, "N") + "b"
	}
	if s.redirect >= 0 {
		flags = strings.TrimPrefix(flags, "N") + "t"
	}
	return fmt.Sprintf("id=%d addr=%s laddr=%s fd=0 name=%s age=%d idle=%d flags=%s db=%d sub=%d psub=%d ssub=%d multi=%d "+
		"qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd=%s user=%s redir=%d resp=%d lib-name=%s lib-ver=%s",
		c.id, c.nc.RemoteAddr(), c.nc.LocalAddr(), s.name, int(now.Sub(c.connectedAt).Seconds()), int(now.Sub(s.takenAt).Seconds()),
		flags, s.database, s.subs[pubsub.Channels], s.subs[pubsub.Patterns], s.subs[pubsub.ShardChannels], s.queued, name, c.mailbox.login.name(), s.redirect, version, s.library, s.version)
}

// connTable holds the open connections.
type connTable struct {
	mu     sync.Mutex
	byID   map[uint64]*conn
	lastID uint64
	// closedForwarding sums the counts of the connections that have ended.
	closedForwarding portForwarding
}

// find returns a connection, nil if there is none with that ID.
func (t *connTable) find(id uint64) *conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byID[id]
}

// all returns the connections in no particular order.
func (t *connTable) all() []*conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.byID))
}

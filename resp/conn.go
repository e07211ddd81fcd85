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

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// conn is a connection. Only its reader uses the fields, except for pipe, mailbox, gone and profile.
type conn struct {
	port
	server *Server
	nc     net.Conn
	owner  *admit.Owner
	id     uint64
	since  time.Time
	input  *input
	pipe   *pipe
	output *output
	job    job

	mailbox    *mailbox
	redirected redirected

	reviewed *access.Table // by the reader; see follow
	unnamed  bool          // the client is default without a password, and Options.Access has not been told yet

	session connState
	subs    *subscriber // nil without subscriptions; changed with the lock of the login
	quits   bool        // disconnect after the replies

	gone     chan struct{} // closed by giveUp
	goneOnce sync.Once

	profile profile
}

// port is what differs between the Redis port and the finder port.
type port struct {
	commands *commandTable
	finder   *finder // nil at the Redis port
}

// roster is that of the finder port.
func (p *port) roster() *roster { return p.finder.roster.Load() }

// mode is what HELLO and INFO call the server.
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
	tx         *transaction // between MULTI and EXEC
	watched    []watched
	tracker    *tracker // nil unless the client caches keys

	watchedMemory, trackerMemory reservation
}

// mute is the mode that CLIENT REPLY has set.
type mute uint8

const (
	muteNot  mute = iota
	muteOff       // no replies until CLIENT REPLY ON
	muteNext      // no reply to the next command
)

func newConn(s *Server, nc net.Conn, at port, id uint64) *conn {
	c := &conn{
		port:   at,
		server: s,
		nc:     nc,
		id:     id,
		since:  time.Now(),
		gone:   make(chan struct{}),
	}
	c.owner = s.pool.gate.Connect(admit.Redis, fmt.Sprint(nc.RemoteAddr()), c.disconnect)
	c.pipe = newPipe(s.backend.NewLane(), &s.cluster, s.pool, c.owner, s.options.RequestTimeout)
	c.job.c = c
	c.mailbox = &mailbox{pipe: c.pipe, login: new(login), giveUp: c.dropSlow}
	if at.finder != nil {
		c.mailbox.roster = &at.finder.roster
	}
	if from, tcp := nc.RemoteAddr().(*net.TCPAddr); tcp && at.finder != nil {
		c.mailbox.seeker = from.AddrPort().Addr().Unmap()
	}
	c.output = newOutput(nc, c.pipe, s)
	c.input = newInput(&c.output.socket, s)
	c.pipe.input, c.pipe.stallTime = c.input, s.options.WriteTimeout/4
	c.pipe.replies.recorder = recorder{stats: &s.stats, nc: nc, profile: &c.profile}
	c.resetSession()
	c.note(nil)
	return c
}

// The memory of an idle connection, with the stacks of its goroutines and a blocked command, and what TLS adds to it.
// BenchmarkIdleConnection measures the former.
const (
	connectionBytes = 32 << 10
	tlsBytes        = 16 << 10
)

// reserve reserves the memory of the connection itself.
func (c *conn) reserve() error {
	if _, secure := c.nc.(handshaker); secure {
		return c.owner.ReserveConnection(connectionBytes + tlsBytes)
	}
	return c.owner.ReserveConnection(connectionBytes)
}

// nameOwner tells the gate what the client calls itself.
func (c *conn) nameOwner() { c.owner.SetName(cmp.Or(c.session.name, c.session.library)) }

// resetSession sets the state of a new connection, except for its user.
func (c *conn) resetSession() {
	c.endSubscriptions()
	c.endTransaction()
	c.endTracking()
	c.session = connState{}
	c.nameOwner()
	c.speak(false)
}

// subscribed reports whether the client gets messages, so that it may send only few commands in RESP 2.
func (c *conn) subscribed() bool {
	return c.subs != nil && c.subs.count(pubsub.Channels)+c.subs.count(pubsub.ShardChannels) > 0
}

// speak sets the version of the protocol.
func (c *conn) speak(resp3 bool) {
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
		c.server.trackers.remove(t)
		c.server.feed.Leave()
		c.session.tracker = nil
		c.session.trackerMemory.release(c.owner)
	}
}

// redirect is the ID of the connection that gets the client's invalidations: 0 for its own, -1 if it caches nothing.
func (c *conn) redirect() int64 {
	if c.session.tracker == nil {
		return -1
	}
	return int64(c.session.tracker.redirect)
}

// giveUp ends the connection without waiting for replies.
func (c *conn) giveUp() {
	c.goneOnce.Do(func() { close(c.gone) })
	c.pipe.abandon()
	c.nc.Close()
}

// disconnect is giveUp for another goroutine that must not wait, because closing the connection may take long.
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

// note updates what CLIENT LIST shows.
func (c *conn) note(last *command) {
	now := seen{
		at: time.Now(), command: last, queued: -1, resp3: c.session.resp3, database: c.session.database,
		name: c.session.name, library: c.session.library, version: c.session.libraryVer, redirect: c.redirect(),
	}
	if c.session.tx != nil {
		now.queued = len(c.session.tx.queued)
	}
	if c.subs != nil {
		for i, names := range c.subs.names {
			now.subs[i] = len(names)
		}
	}
	c.profile.set(now)
}

// describe is the connection's line of CLIENT LIST.
func (c *conn) describe(now time.Time) string {
	s := c.profile.get()
	name, version := "NULL", 2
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
	if s.redirect >= 0 {
		flags = strings.TrimPrefix(flags, "N") + "t"
	}
	return fmt.Sprintf("id=%d addr=%s laddr=%s fd=0 name=%s age=%d idle=%d flags=%s db=%d sub=%d psub=%d ssub=%d multi=%d "+
		"qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd=%s user=%s redir=%d resp=%d lib-name=%s lib-ver=%s",
		c.id, c.nc.RemoteAddr(), c.nc.LocalAddr(), s.name, int(now.Sub(c.since).Seconds()), int(now.Sub(s.at).Seconds()),
		flags, s.database, s.subs[pubsub.Channels], s.subs[pubsub.Patterns], s.subs[pubsub.ShardChannels], s.queued, name, c.mailbox.login.name(), s.redirect, version, s.library, s.version)
}

// connTable holds the open connections.
type connTable struct {
	mu   sync.Mutex
	byID map[uint64]*conn
	last uint64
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

package resp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/keyevents"
	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
	"github.com/flotilla-kv/flotilla/internal/keys/cursors"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/finder"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/tracking"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
	"github.com/flotilla-kv/flotilla/raft"
)

// Defaults of Options.
const (
	maxClientsDefault   = 10_000
	writeTimeoutDefault = time.Minute

	// A failover takes up to 1.5 seconds. Some client libraries time out after 3 seconds and
	// then send the whole pipeline again.
	requestTimeoutDefault = 2500 * time.Millisecond

	handshakeTimeoutDefault = 5 * time.Second
)

// Tracked keys take at most the node's memory divided by cacheShare.
const cacheShare = 64

// firstClientIDMax bounds the random number at which a server's client IDs start. Behind a load balancer an ID may be
// sent to another node, where it must not match a client. IDs stay below 2^53, so JavaScript represents them exactly.
const firstClientIDMax = 1e14

// Options configure a Server. Listener and Backend are required.
type Options struct {
	// Listener accepts the connections. The server closes it. If its connections have a
	// method HandshakeContext, as those of TLS do, the server calls it first.
	Listener net.Listener
	Backend  Backend
	// Users holds the ACL rules. Default: only the default user exists, and it may do everything.
	Users *access.Users
	// Access carries out the subcommands of ACL that need the cluster. Default: they are refused.
	Access Access
	// Password is the default user's password while that user's rules say nopass. Empty means no password.
	Password string
	// PasswordTyped is a second password that is accepted like Password. It exists because a password file can hold more
	// bytes than the user typed, such as a byte order mark. Empty means none.
	PasswordTyped string
	// MaxClients bounds the connections. Further ones are refused with the same error as in Redis. Default 10,000.
	MaxClients int
	// IdleTimeout closes a connection that sends nothing while no reply is due. 0 means never.
	IdleTimeout time.Duration
	// WriteTimeout closes a connection whose client neither reads replies nor sends anything. Default 1 minute.
	WriteTimeout time.Duration
	// RequestTimeout is how long a command waits for its shard before it fails. During a
	// bulk load it is four times as long. Default 2.5 s.
	RequestTimeout time.Duration
	// HandshakeTimeout bounds the TLS handshake. Default 5 s.
	HandshakeTimeout time.Duration
	// HeldBytesMax bounds the memory for commands and replies of all connections. At the
	// limit, connections are not read from until clients have read replies. Default 512 MiB.
	HeldBytesMax int
	// Admission is the gate that the ports of a node share. If it is set, it takes the place of HeldBytesMax.
	Admission *admit.Gate
	// ClusterClock tells the time that decides when keys expire. TTL, TIME and similar
	// commands use it. Default: this machine's clock.
	ClusterClock ClusterClock
	// Changes wakes clients that wait for keys, as BLPOP does. Default: the server polls the keys.
	Changes Changes
	// Names reports the names of changed keys, for client-side caching and keyspace notifications. Default: both are
	// disabled.
	Names Names
	// ClosedState reports when the cluster is closed to clients. Default: it is always open.
	ClosedState ClosedState
	// PubSub passes messages between clients. Default: only between clients of this server.
	PubSub *pubsub.Hub
	// Scripts caches the scripts of clients. Default: the server creates its own cache.
	Scripts *script.Cache
	// Cursors holds the cursors of SCAN, which scripts use too. Default: the server has its own.
	Cursors *cursors.Table
	// Clears records FLUSHDB and FLUSHALL. Default: they are not recorded.
	Clears clearlog.Handle
	// Version is the version of Flotilla that INFO shows.
	Version string
	// Logger receives log messages. Default: they are discarded.
	Logger *slog.Logger
}

// Server serves the Redis port, and the finder port if ServeFinder is called.
type Server struct {
	cluster
	authenticator
	// options has the defaults filled in.
	options  Options
	commands *commandTable
	cursors  *cursors.Table
	pubsub   *pubsub.Hub
	scripts  *script.Cache
	// timeSource generates the results of TIME.
	timeSource commands.Clock
	blocked    *waitQueues
	trackers   *tracking.Table
	feed       *feed
	// finder is nil without a finder port.
	finder   atomic.Pointer[finder.Finder]
	pause    pause
	stats    stats
	settings settings
	monitors monitors
	pool     *pool
	hangups  *hangups
	// buffers holds *[]byte values for the writers.
	buffers sync.Pool
	conns   connTable
	// running counts the goroutines of the connections.
	running sync.WaitGroup
	shutdown
}

// New returns a server. Call Serve to run it.
func New(o Options) (*Server, error) {
	if o.Listener == nil || o.Backend == nil {
		return nil, errors.New("resp: Options.Listener and Options.Backend are required")
	}
	if o.MaxClients < 0 || o.IdleTimeout < 0 || o.WriteTimeout < 0 || o.RequestTimeout < 0 || o.HandshakeTimeout < 0 || o.HeldBytesMax < 0 {
		return nil, errors.New("resp: a limit in Options is negative")
	}
	o.MaxClients = cmp.Or(o.MaxClients, maxClientsDefault)
	o.WriteTimeout = cmp.Or(o.WriteTimeout, writeTimeoutDefault)
	o.RequestTimeout = cmp.Or(o.RequestTimeout, requestTimeoutDefault)
	o.HandshakeTimeout = cmp.Or(o.HandshakeTimeout, handshakeTimeoutDefault)
	o.HeldBytesMax = cmp.Or(o.HeldBytesMax, heldBytesMax)
	o.Version = cmp.Or(o.Version, "unknown")
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.ClusterClock == nil {
		o.ClusterClock = machineClock{}
	}
	if o.PubSub == nil {
		o.PubSub = pubsub.New(pubsub.Options{})
	}
	if o.Scripts == nil {
		o.Scripts = script.NewCache(script.CacheBytes)
	}
	if o.Users == nil {
		o.Users = access.NewUsers()
	}
	s := &Server{
		authenticator: authenticator{users: o.Users, passwords: access.HashNodePasswords(o.Password, o.PasswordTyped)},
		cluster:       cluster{backend: o.Backend, clock: o.ClusterClock},
		options:       o,
		commands:      newCommandTable(),
		pubsub:        o.PubSub,
		scripts:       o.Scripts,
		stats:         stats{started: time.Now()},
		pool:          newPool(&o),
		hangups:       newHangups(),
		shutdown:      shutdown{quietTime: quietTimeDefault, finishTime: finishTimeDefault, closed: make(chan struct{})},
	}
	s.stats.slowThresholdUs.Store(requeststats.SlowTime.Microseconds())
	s.blocked = newWaitQueues(&s.cluster, &s.options)
	s.trackers = tracking.NewTable(o.Admission.Share(cacheShare), forgottenBytesMax)
	s.feed = newFeed(s)
	s.pubsub.Handle(keyevents.Name, s.feed.notifier.classes.receive)
	s.pubsub.HandleListeners(s.feed.addListener)
	s.shareScripts()
	o.Admission.FollowShare(cacheShare, s.trackers.Resize)
	if s.cursors = o.Cursors; s.cursors == nil {
		s.cursors = cursors.New(o.Admission)
		s.cursors.Connect(s.pubsub)
	}
	s.conns.byID = make(map[uint64]*conn)
	s.conns.lastID = rand.Uint64N(firstClientIDMax)
	s.buffers.New = func() any { return new([]byte) }
	return s, nil
}

// Addr is the address of the listener.
func (s *Server) Addr() net.Addr { return s.options.Listener.Addr() }

// Serve accepts connections until Close, and then returns nil. If the listener fails for
// another reason, Serve returns the error.
func (s *Server) Serve() error {
	ended := make(chan struct{})
	var background sync.WaitGroup
	defer background.Wait()
	defer close(ended)
	background.Go(func() { s.followUsers(ended) })
	background.Go(func() { s.followClosedState(ended) })
	return s.serve(s.options.Listener, port{commands: s.commands})
}

// FinderOffset is added to a node's Redis port number to get its finder port number.
const FinderOffset = finder.PortOffset

// Peers provides the liveness of nodes to the finder port. At a node that has run before, it can also have a method
// Uptime(raft.NodeID) time.Duration, which returns for how long another node has been running, or 0.
type Peers interface {
	// Self is this node.
	Self() raft.NodeID
	// Serves reports whether a node is reachable, has its finder port open and is not about to stop. The argument may
	// be Self.
	Serves(raft.NodeID) bool
	// Hangs reports whether a node is known to have stopped answering without closing its connections.
	Hangs(raft.NodeID) bool
	// Alone reports whether this node has lost contact with all other nodes.
	Alone() bool
}

// ServeFinder is like Serve for the finder port, at which the node is also a node of Redis Cluster and a Sentinel. It closes the
// listener. The shard map must have this node.
func (s *Server) ServeFinder(l net.Listener, peers Peers) error {
	defer l.Close()
	f := finder.New(peers, s.backend.Map, s.pubsub)
	f.Update(time.Now())
	if f.Topology() == nil {
		return errors.New("resp: the shard map does not have this node")
	}
	s.finder.Store(f)
	ended := make(chan struct{})
	var background sync.WaitGroup
	defer background.Wait()
	defer close(ended)
	background.Go(func() { f.Follow(ended) })
	background.Go(func() {
		select {
		case <-s.closed:
			l.Close()
		case <-ended:
		}
	})
	return s.serve(l, port{commands: s.commands.forFinder(), finder: f})
}

func (s *Server) serve(l net.Listener, p port) error {
	failures := 0
	for {
		nc, err := l.Accept()
		if err == nil {
			failures = 0
			s.accept(nc, p)
			continue
		}
		if s.closing.Load() {
			return nil
		}
		if !isTemporary(err) {
			return fmt.Errorf("resp: accept on %s: %w", l.Addr(), err)
		}
		pause := backoff.Backoff{First: acceptPauseMin, Max: acceptPauseMax}.Delay(failures)
		failures++
		s.options.Logger.Warn("resp: cannot accept a connection now", "error", err, "retry_in", pause)
		select {
		case <-time.After(pause):
		case <-s.closed:
			return nil
		}
	}
}

// Pauses after an accept that failed, mostly because there were no file descriptors left.
const (
	acceptPauseMin = 5 * time.Millisecond
	acceptPauseMax = time.Second
)

// isTemporary reports whether accepting may work again later.
func isTemporary(err error) bool {
	var t interface{ Temporary() bool }
	return !errors.Is(err, net.ErrClosed) && errors.As(err, &t) && t.Temporary()
}

// refusalTime bounds the write of a refusal. It never takes that long, because the send buffer
// of a new connection is empty.
const refusalTime = 100 * time.Millisecond

// accept starts a connection, or refuses it if there are too many.
func (s *Server) accept(nc net.Conn, p port) {
	if p.finder != nil {
		// Refresh the topology, because clients often connect right after they notice a failure.
		p.finder.Update(time.Now())
	}
	c := s.add(nc, p)
	if c == nil {
		s.stats.rejected.Add(1)
		// TLS clients get no error, because their handshake would delay other connections.
		if _, ok := nc.(handshaker); !ok {
			nc.SetWriteDeadline(time.Now().Add(refusalTime))
			nc.Write([]byte("-" + errMaxClients + "\r\n"))
		}
		nc.Close()
		return
	}
	s.stats.connections.Add(1)
	go func() {
		defer s.running.Done()
		defer s.remove(c)
		c.serve()
	}()
}

// add adds a connection to the table. It returns nil if there are too many connections, if there is no memory for
// another one, or if the server is closing.
func (s *Server) add(nc net.Conn, p port) *conn {
	s.conns.mu.Lock()
	defer s.conns.mu.Unlock()
	if s.closing.Load() || len(s.conns.byID) >= s.options.MaxClients {
		return nil
	}
	s.conns.lastID++
	c := newConn(s, nc, p, s.conns.lastID)
	if s.options.Admission != nil && c.reserve() != nil { // HeldBytesMax does not limit the connections.
		c.owner.Close()
		return nil
	}
	s.conns.byID[c.id] = c
	s.running.Add(1)
	return c
}

func (s *Server) remove(c *conn) {
	s.conns.mu.Lock()
	defer s.conns.mu.Unlock()
	delete(s.conns.byID, c.id)
	s.conns.closedForwarding.add(c)
	c.mailbox.closed.Store(true)
}

// When the server closes, each connection is read until nothing arrives for quietTime twice in a row, and the last
// command is complete. After finishTime, no further command runs.
const (
	quietTimeDefault  = 50 * time.Millisecond
	finishTimeDefault = time.Second
)

// shutdown is the state of a server's graceful shutdown.
type shutdown struct {
	quietTime  time.Duration
	finishTime time.Duration
	// cutoffTime is when finishTime ends. It is written before closing becomes true.
	cutoffTime time.Time
	closeBegun atomic.Bool
	closing    atomic.Bool
	// closed is closed when Close begins.
	closed chan struct{}
}

// Close stops the server. It lets clients finish the pipelines that they are sending, sends all
// replies and closes the connections. If ctx ends first, it closes them at once and returns the
// context's error. All goroutines of the connections have ended when Close returns. A second call returns nil at once.
func (s *Server) Close(ctx context.Context) error {
	if s.closeBegun.Swap(true) {
		return nil
	}
	if f := s.finder.Load(); f != nil {
		// Tell Sentinel clients about their new master.
		f.Update(time.Now())
	}
	s.cutoffTime = time.Now().Add(s.finishTime)
	s.closing.Store(true)
	close(s.closed)
	s.options.Listener.Close()
	for _, c := range s.conns.all() {
		c.setQuietDeadline()
	}
	if s.options.Admission == nil {
		defer s.pool.gate.Close()
	}
	defer s.blocked.stop()
	defer s.feed.close()
	done := make(chan struct{})
	go func() {
		s.running.Wait()
		close(done)
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
	}
	for _, c := range s.conns.all() {
		c.giveUp()
	}
	<-done
	return fmt.Errorf("resp: closed before all commands were answered: %w", ctx.Err())
}

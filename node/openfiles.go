package node

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
)

// openFiles divides the files that the process may have open. If a store cannot open a file, the
// node stops, so clients must not use all of them. The rest is for the node's logs and its
// connections to other nodes.
type openFiles struct {
	stores int
	// archives is the number of log segments that may be kept for archives.
	archives int
	// relayed is the number of connections that may be relayed for other nodes.
	relayed int
	clientLimits
}

// clientLimits holds the number of connections that is guaranteed to each port.
type clientLimits struct {
	grpc, resp, http, etcd int
	// spare is how many further connections the gRPC port and the etcd port can have together.
	spare int
}

// shareWithEtcd returns the limits for a node with an etcd port. The RESP port gives up half of its connections. These
// and the connections of the gRPC port form one pool for gRPC and etcd, because often only one of the two is in heavy
// use. Each of the two ports is guaranteed a twelfth of that pool.
func (c clientLimits) shareWithEtcd() clientLimits {
	shared := c.grpc + c.resp/2
	guaranteed := shared / 12
	return clientLimits{grpc: guaranteed, resp: c.resp / 2, http: c.http, etcd: guaranteed, spare: shared - 2*guaranteed}
}

// Limits of openFiles.
const (
	openFilesMin     = 200 // Pebble needs at least 64.
	storeFilesMax    = 4096
	portClientsMax   = 10_000
	browserClientMax = 1000
)

// shareOpenFiles gives a quarter of the files to the stores and half of them to clients.
func shareOpenFiles(limit int) openFiles {
	half := max(limit, openFilesMin) / 2
	return openFiles{
		stores:       min(half/2, storeFilesMax),
		archives:     half / 8,
		relayed:      min(half/10, relay.DefaultRelayedMax),
		clientLimits: clientLimits{grpc: min(half*9/20, portClientsMax), resp: min(half*9/20, portClientsMax), http: min(half/10, browserClientMax)},
	}
}

// Limits of a gate.
const (
	// unprovenMax is how many connections a full gate keeps open because they may still turn out
	// to come from nodes.
	unprovenMax = 64
	// unprovenTime is how long such a connection has to prove that it comes from a node.
	unprovenTime = time.Second
	// gateLogPause is the minimum time between two log lines about closed connections.
	gateLogPause = time.Minute
)

// gate is a listener that limits the number of clients. If it is full, it closes new
// connections, and the clients can use another node. But other nodes must always be able to
// connect. So the gate keeps a connection beyond the limit for a short time, and
// permanently if its first call comes from a node.
type gate struct {
	net.Listener
	portName string
	connsMax int
	// spare is a pool of connections beyond connsMax that the gate shares with another gate. It
	// may be nil.
	spare *semaphore.Weighted
	// servesNodes is true if other nodes connect to this port too.
	servesNodes bool
	logger      *slog.Logger
	// refusals counts the connections beyond the limit. It may be nil.
	refusals *atomic.Uint64

	// hasUnproven is true if unproven is not empty.
	hasUnproven atomic.Bool

	mu sync.Mutex // mu guards the fields below.
	// openCount is the number of connections that count against connsMax or spare.
	openCount int
	// unproven holds the connections beyond the limit on which no node has called yet, by remote address.
	unproven map[string]*gatedConn
	// loggedAt is when closed connections were last logged.
	loggedAt time.Time
}

// gatedConn is a connection accepted by a gate.
type gatedConn struct {
	net.Conn
	gate *gate
	// isCounted is true if the connection counts against the limit. The gate's lock guards it.
	isCounted bool
}

// Accept returns the next connection that the gate admits, and closes the others.
func (g *gate) Accept() (net.Conn, error) {
	for {
		c, err := g.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if admitted := g.admit(c); admitted != nil {
			return admitted, nil
		}
		c.Close()
	}
}

// admit returns the connection if the gate accepts it, otherwise nil.
func (g *gate) admit(c net.Conn) net.Conn {
	g.mu.Lock()
	defer g.mu.Unlock()
	conn := &gatedConn{Conn: c, gate: g}
	if g.takeLocked() {
		conn.isCounted = true
		return conn
	}
	if g.refusals != nil {
		g.refusals.Add(1)
	}
	if time.Since(g.loggedAt) > gateLogPause {
		g.loggedAt = time.Now()
		g.logger.Warn("too many connections, closing new ones of clients: raise ulimit -n, or close unused connections", "port", g.portName, "max", g.openCount)
	}
	if !g.servesNodes || len(g.unproven) >= unprovenMax {
		return nil
	}
	if g.unproven == nil {
		g.unproven = make(map[string]*gatedConn)
	}
	g.unproven[conn.RemoteAddr().String()] = conn
	g.hasUnproven.Store(true)
	time.AfterFunc(unprovenTime, func() {
		if g.removeUnproven(conn.RemoteAddr().String(), conn) {
			conn.Conn.Close() // No node has called, so the connection belongs to a client.
		}
	})
	return conn
}

func (g *gate) takeLocked() bool {
	if g.openCount >= g.connsMax {
		if g.spare == nil || !g.spare.TryAcquire(1) {
			return false
		}
	}
	g.openCount++
	return true
}

func (g *gate) releaseLocked() {
	g.openCount--
	if g.openCount >= g.connsMax {
		g.spare.Release(1)
	}
}

// takeSocket counts a socket that the node opens on behalf of a client against the limit.
func (g *gate) takeSocket() (release func(), ok bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.takeLocked() {
		return nil, false
	}
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.releaseLocked()
	}, true
}

// removeUnproven removes the connection with a remote address from unproven. If c is not nil, it must be
// that connection. It returns false if there is no such connection.
func (g *gate) removeUnproven(addr string, c *gatedConn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	listed := g.unproven[addr]
	isAnother := c != nil && c != listed
	if listed == nil || isAnother {
		return false
	}
	delete(g.unproven, addr)
	g.hasUnproven.Store(len(g.unproven) > 0)
	return true
}

// Close closes the connection, which then no longer counts against the limit.
func (c *gatedConn) Close() error {
	c.gate.mu.Lock()
	if c.isCounted {
		c.isCounted = false
		c.gate.releaseLocked()
	}
	c.gate.mu.Unlock()
	return c.Conn.Close()
}

// serverOptions returns interceptors that check each call with checkCall.
func (g *gate) serverOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(func(ctx context.Context, q any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
			if err := g.checkCall(ctx); err != nil {
				return nil, err
			}
			return handle(ctx, q)
		}),
		grpc.ChainStreamInterceptor(func(s any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
			if err := g.checkCall(stream.Context()); err != nil {
				return err
			}
			return handle(s, stream)
		}),
	}
}

// checkCall refuses a client's call over a connection beyond the limit. A node's call
// proves that the connection belongs to a node.
func (g *gate) checkCall(ctx context.Context) error {
	if !g.hasUnproven.Load() {
		return nil
	}
	caller, ok := peer.FromContext(ctx)
	if !ok {
		return nil
	}
	if wire.IsFromNode(ctx) {
		g.removeUnproven(caller.Addr.String(), nil)
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.unproven[caller.Addr.String()] != nil {
		return status.Error(codes.Unavailable, "the node has too many connections")
	}
	return nil
}

package connpool

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/node/internal/relay"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// connsMax limits the number of connections. Beyond it, all are closed, and calls in progress fail.
// A cluster has up to 4,096 nodes, the leader of the config group calls all of them at the same
// time, and a node may have two addresses.
const connsMax = 8192

// Times for connections. With gRPC's defaults a node could wait for two minutes before it
// reconnects after a long absence, for 20 seconds in a stalled handshake, and for a quarter of an
// hour on a dead connection.
const (
	connTimeout      = 2 * time.Second
	connBackoffMin   = 50 * time.Millisecond
	connBackoffMax   = time.Second
	connAliveEvery   = 10 * time.Second
	connAliveTimeout = 5 * time.Second
	// connIdleTime is the idle timeout of a connection that may lead through a third node.
	connIdleTime = 30 * time.Second
)

// HandshakeMax limits a handshake over a relay.Route, which may lead through a third node. It can be
// generous, because the route itself detects a dead node. A busy node needs a long time, and restarting the
// handshake would make that worse.
const HandshakeMax = 20 * time.Second

// ConnectParams returns the option for quick reconnects. timeout limits each attempt.
func ConnectParams(timeout time.Duration) grpc.DialOption {
	return grpc.WithConnectParams(grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: connBackoffMin, Multiplier: 1.6, Jitter: 0.2, MaxDelay: connBackoffMax},
		MinConnectTimeout: timeout,
	})
}

// Pool keeps a connection for each address, for calls between the controllers of nodes. The
// connections are established in the background.
type Pool struct {
	credentials credentials.TransportCredentials
	// options are added to the default dial options.
	options []grpc.DialOption
	// newRoute returns a new route, which may lead a connection through a third node. If it is
	// nil, connections are direct.
	newRoute func() *relay.Route

	// ctx is canceled by Close.
	ctx    context.Context
	cancel context.CancelFunc
	// closing tracks the goroutines that close connections; see Forget and renew.
	closing sync.WaitGroup

	// mu guards the fields below. It is never held while dialing or during a call.
	mu     sync.Mutex
	byAddr map[string]pooledConn
	closed bool
}

// pooledConn is a connection with its route, which may be nil.
type pooledConn struct {
	*grpc.ClientConn
	route *relay.Route
}

// New returns an empty pool. If newRoute is nil, its connections are direct.
func New(c credentials.TransportCredentials, options []grpc.DialOption, newRoute func() *relay.Route) *Pool {
	pool := &Pool{credentials: c, options: options, newRoute: newRoute, byAddr: make(map[string]pooledConn)}
	pool.ctx, pool.cancel = context.WithCancel(context.Background())
	return pool
}

// Get returns the connection to an address.
func (c *Pool) Get(addr string) (grpc.ClientConnInterface, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errors.New("the node is stopping")
	}
	if conn, ok := c.byAddr[addr]; ok {
		return conn.ClientConn, nil
	}
	if len(c.byAddr) >= connsMax {
		c.closeAll()
	}
	timeout := connTimeout
	if c.newRoute != nil {
		timeout = HandshakeMax
	}
	options := append(wire.DialOptions(),
		grpc.WithTransportCredentials(c.credentials),
		ConnectParams(timeout),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: connAliveEvery, Timeout: connAliveTimeout, PermitWithoutStream: true}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(transport.ReceiveBytesMax)))
	options = append(options, c.options...)
	var route *relay.Route
	if c.newRoute != nil {
		route = c.newRoute()
		options = append(append(options, route.DialOptions()...), grpc.WithIdleTimeout(connIdleTime))
	}
	conn, err := grpc.NewClient("passthrough:///"+addr, options...)
	if err != nil {
		return nil, err
	}
	c.byAddr[addr] = pooledConn{conn, route}
	return conn, nil
}

// prepare connects to an address before the first call, unless there are already connsLimit connections.
func (c *Pool) prepare(addr string, connsLimit int) {
	c.mu.Lock()
	hasEnough := len(c.byAddr) >= connsLimit
	c.mu.Unlock()
	if hasEnough {
		return
	}
	if conn, err := c.Get(addr); err == nil {
		conn.(*grpc.ClientConn).Connect()
	}
}

// Forget closes the connection to an address, so that the next call makes a new one. It does not
// wait.
func (c *Pool) Forget(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn, ok := c.byAddr[addr]; ok && !c.closed {
		delete(c.byAddr, addr)
		c.closing.Go(func() { conn.Close() })
	}
}

// renew makes later calls use a direct connection, if the current one leads through a third
// node. Calls in progress continue until the relay closes the old connection. If the old connection is
// unused, it closes after connIdleTime. Without that timeout, a flapping link would leave a connection behind each
// time, and the third node relays only a limited number of them.
func (c *Pool) renew(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	conn, ok := c.byAddr[addr]
	if !ok || c.closed || conn.route == nil || !conn.route.IsRelayed() || conn.GetState() != connectivity.Ready {
		return
	}
	delete(c.byAddr, addr)
	c.closing.Go(func() {
		conn.WaitForStateChange(c.ctx, connectivity.Ready)
		conn.Close()
	})
}

// closeAll closes all connections. Calls in progress fail.
func (c *Pool) closeAll() {
	for addr, conn := range c.byAddr {
		conn.Close()
		delete(c.byAddr, addr)
	}
}

// Close closes all connections, and waits until they are closed.
func (c *Pool) Close() {
	c.cancel()
	c.mu.Lock()
	c.closed = true
	c.closeAll()
	c.mu.Unlock()
	c.closing.Wait()
}

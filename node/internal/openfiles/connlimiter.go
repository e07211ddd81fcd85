package openfiles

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

	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// Limits of a limiter.
const (
	// unprovenMax is how many connections a full limiter keeps open because they may still turn out
	// to come from nodes.
	unprovenMax = 64
	// unprovenTime is how long such a connection has to prove that it comes from a node.
	unprovenTime = time.Second
	// logPause is the minimum time between two log lines about closed connections.
	logPause = time.Minute
)

// ConnLimiter is a listener that limits the number of clients. If it is full, it closes new
// connections, and the clients can use another node. But other nodes must always be able to
// connect. So the limiter keeps a connection beyond the limit for a short time, and
// permanently if its first call comes from a node.
type ConnLimiter struct {
	net.Listener
	PortName string
	ConnsMax int
	// Spare is a pool of connections beyond ConnsMax that the limiter shares with another limiter. It
	// may be nil.
	Spare *semaphore.Weighted
	// ServesNodes is true if other nodes connect to this port too.
	ServesNodes bool
	Logger      *slog.Logger
	// Refusals counts the connections beyond the limit. It may be nil.
	Refusals *atomic.Uint64

	// hasUnproven is true if unproven is not empty.
	hasUnproven atomic.Bool

	mu sync.Mutex // mu guards the fields below.
	// openCount is the number of connections that count against ConnsMax or Spare.
	openCount int
	// unproven holds the connections beyond the limit on which no node has called yet, by remote address.
	unproven map[string]*limitedConn
	// loggedAt is when closed connections were last logged.
	loggedAt time.Time
}

// limitedConn is a connection accepted by a limiter.
type limitedConn struct {
	net.Conn
	limiter *ConnLimiter
	// isCounted is true if the connection counts against the limit. The limiter's lock guards it.
	isCounted bool
}

// Accept returns the next connection that the limiter admits, and closes the others.
func (l *ConnLimiter) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if admitted := l.admit(c); admitted != nil {
			return admitted, nil
		}
		c.Close()
	}
}

// admit returns the connection if the limiter accepts it, otherwise nil.
func (l *ConnLimiter) admit(c net.Conn) net.Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	conn := &limitedConn{Conn: c, limiter: l}
	if l.takeLocked() {
		conn.isCounted = true
		return conn
	}
	if l.Refusals != nil {
		l.Refusals.Add(1)
	}
	if time.Since(l.loggedAt) > logPause {
		l.loggedAt = time.Now()
		l.Logger.Warn("too many connections, closing new ones of clients: raise ulimit -n, or close unused connections", "port", l.PortName, "max", l.openCount)
	}
	if !l.ServesNodes || len(l.unproven) >= unprovenMax {
		return nil
	}
	if l.unproven == nil {
		l.unproven = make(map[string]*limitedConn)
	}
	l.unproven[conn.RemoteAddr().String()] = conn
	l.hasUnproven.Store(true)
	time.AfterFunc(unprovenTime, func() {
		if l.removeUnproven(conn.RemoteAddr().String(), conn) {
			conn.Conn.Close() // No node has called, so the connection belongs to a client.
		}
	})
	return conn
}

func (l *ConnLimiter) takeLocked() bool {
	if l.openCount >= l.ConnsMax {
		if l.Spare == nil || !l.Spare.TryAcquire(1) {
			return false
		}
	}
	l.openCount++
	return true
}

func (l *ConnLimiter) releaseLocked() {
	l.openCount--
	if l.openCount >= l.ConnsMax {
		l.Spare.Release(1)
	}
}

// TakeSocket counts a socket that the node opens on behalf of a client against the limit.
func (l *ConnLimiter) TakeSocket() (release func(), ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.takeLocked() {
		return nil, false
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.releaseLocked()
	}, true
}

// removeUnproven removes the connection with a remote address from unproven. If c is not nil, it must be
// that connection. It returns false if there is no such connection.
func (l *ConnLimiter) removeUnproven(addr string, c *limitedConn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	listed := l.unproven[addr]
	isAnother := c != nil && c != listed
	if listed == nil || isAnother {
		return false
	}
	delete(l.unproven, addr)
	l.hasUnproven.Store(len(l.unproven) > 0)
	return true
}

// Close closes the connection, which then no longer counts against the limit.
func (c *limitedConn) Close() error {
	c.limiter.mu.Lock()
	if c.isCounted {
		c.isCounted = false
		c.limiter.releaseLocked()
	}
	c.limiter.mu.Unlock()
	return c.Conn.Close()
}

// ServerOptions returns interceptors that check each call with checkCall.
func (l *ConnLimiter) ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(func(ctx context.Context, q any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
			if err := l.checkCall(ctx); err != nil {
				return nil, err
			}
			return handle(ctx, q)
		}),
		grpc.ChainStreamInterceptor(func(s any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
			if err := l.checkCall(stream.Context()); err != nil {
				return err
			}
			return handle(s, stream)
		}),
	}
}

// checkCall refuses a client's call over a connection beyond the limit. A node's call
// proves that the connection belongs to a node.
func (l *ConnLimiter) checkCall(ctx context.Context) error {
	if !l.hasUnproven.Load() {
		return nil
	}
	caller, ok := peer.FromContext(ctx)
	if !ok {
		return nil
	}
	if wire.IsFromNode(ctx) {
		l.removeUnproven(caller.Addr.String(), nil)
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unproven[caller.Addr.String()] != nil {
		return status.Error(codes.Unavailable, "the node has too many connections")
	}
	return nil
}

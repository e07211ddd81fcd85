package client

import (
	"context"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/network/reach"
)

// WatchDialer is the interface with which a Dialer supports watches. It exists for nodes, and applications do not need it.
type WatchDialer interface {
	// DialWatches returns a connection for watches to a node. It may connect later, with
	// the first watch.
	DialWatches(to Target) (WatchConn, error)
}

// WatchConn is a connection that any number of watches share.
type WatchConn interface {
	// Watch begins a watch, which ends with ctx.
	Watch(ctx context.Context, q *flotillav1.WatchRequest) (WatchStream, error)
	// Close ends the connection and its watches.
	Close() error
}

// WatchStream is the stream of a node's messages to a watch.
type WatchStream interface {
	// Recv waits for the next message.
	Recv() (*flotillav1.WatchResponse, error)
}

var _ WatchDialer = (*GRPCDialer)(nil)

const (
	// watchConnStreamsMax limits the streams on one connection. A node allows 1,024, and gRPC blocks any beyond that.
	watchConnStreamsMax = 1000
	// watchConnIdleMax is how long a connection without streams stays open for the next watch.
	watchConnIdleMax = 10 * time.Second
)

// watchConns are the connections that watches share, usually one for each node.
type watchConns struct {
	// mu guards byAddr, and the fields streamCount and idleTimer of each connection.
	mu     sync.Mutex
	byAddr map[string][]*watchConn
}

type watchConn struct {
	WatchConn
	addr        string
	streamCount int
	// idleTimer closes the connection. It is nil while there are streams.
	idleTimer *time.Timer
}

// acquire returns a connection to the target for one more stream. The caller must pass it to release or releaseHealthy.
func (s *watchConns) acquire(d WatchDialer, target Target) (*watchConn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn := s.reuse(target.Addr)
	if conn == nil {
		newConn, err := d.DialWatches(target)
		if err != nil {
			return nil, err
		}
		if s.byAddr == nil {
			s.byAddr = make(map[string][]*watchConn)
		}
		conn = &watchConn{WatchConn: newConn, addr: target.Addr}
		s.byAddr[target.Addr] = append(s.byAddr[target.Addr], conn)
	}
	if grpcWatch, ok := conn.WatchConn.(grpcWatchConn); ok {
		if cc, ok := grpcWatch.cc.(*reach.Conn); ok {
			// Update the expected node. The connection may have been made for an address in Options.Servers, or for a
			// node that had the address before.
			cc.SetTarget(target.reach())
		}
	}
	conn.streamCount++
	return conn, nil
}

// reuse returns a connection that has room for a stream, or nil. The lock must be held.
func (s *watchConns) reuse(addr string) *watchConn {
	for _, conn := range s.byAddr[addr] {
		if conn.streamCount < watchConnStreamsMax {
			conn.stopIdling()
			return conn
		}
	}
	return nil
}

func (c *watchConn) stopIdling() {
	if c.idleTimer != nil {
		c.idleTimer.Stop()
		c.idleTimer = nil
	}
}

// release undoes acquire, and closes the connection if it has no other stream. If isUnusable is true, for example
// because the node has gone silent, no later watch uses the connection.
func (s *watchConns) release(conn *watchConn, isUnusable bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn.streamCount--
	if isUnusable || conn.streamCount == 0 {
		s.retire(conn)
	}
}

// releaseHealthy undoes acquire for a connection that has not failed. It stays open for a while even without streams.
func (s *watchConns) releaseHealthy(conn *watchConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn.streamCount--
	if conn.streamCount > 0 {
		return
	}
	if !slices.Contains(s.byAddr[conn.addr], conn) {
		conn.Close()
		return
	}
	var timer *time.Timer
	timer = time.AfterFunc(watchConnIdleMax, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if conn.idleTimer == timer {
			s.retire(conn)
		}
	})
	conn.idleTimer = timer
}

// retire keeps later watches from using a connection, and closes it if it has no streams. The lock must be held.
func (s *watchConns) retire(conn *watchConn) {
	s.byAddr[conn.addr] = slices.DeleteFunc(s.byAddr[conn.addr], func(c *watchConn) bool { return c == conn })
	if len(s.byAddr[conn.addr]) == 0 {
		delete(s.byAddr, conn.addr)
	}
	if conn.streamCount == 0 {
		conn.stopIdling()
		conn.Close()
	}
}

// close retires all connections.
func (s *watchConns) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, conns := range s.byAddr {
		for _, conn := range slices.Clone(conns) {
			s.retire(conn)
		}
	}
}

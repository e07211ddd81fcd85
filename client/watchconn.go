package client

import (
	"context"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/reach"
)

// WatchDialer is plumbing for nodes: a Dialer that supports watches.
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

// watchConns are the connections that watches share, one for each node.
type watchConns struct {
	mu     sync.Mutex // guards byAddr and the users of each connection
	byAddr map[string]*watchConn
}

type watchConn struct {
	WatchConn
	addr  string
	users int
}

func (s *watchConns) acquire(d WatchDialer, to Target) (*watchConn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn := s.byAddr[to.Addr]
	if conn == nil {
		made, err := d.DialWatches(to)
		if err != nil {
			return nil, err
		}
		if s.byAddr == nil {
			s.byAddr = make(map[string]*watchConn)
		}
		conn = &watchConn{WatchConn: made, addr: to.Addr}
		s.byAddr[to.Addr] = conn
	}
	if over, is := conn.WatchConn.(grpcWatchConn); is {
		if cc, checks := over.cc.(*reach.Conn); checks { // It may have been made for a server, or for an earlier node.
			cc.Expect(to.reach())
		}
	}
	conn.users++
	return conn, nil
}

// give returns a connection. If the node was silent on it, no later watch uses it.
func (s *watchConns) give(conn *watchConn, silent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	conn.users--
	if (silent || conn.users == 0) && s.byAddr[conn.addr] == conn {
		delete(s.byAddr, conn.addr)
	}
	if conn.users == 0 {
		conn.Close()
	}
}

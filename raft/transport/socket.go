package transport

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	grpcpeer "google.golang.org/grpc/peer"
)

// socket wraps a connection to record when bytes arrive.
type socket struct {
	net.Conn
	t *Transport
	// readAt points to the variable in which Read stores the time. If it is nil, nothing is recorded.
	readAt atomic.Pointer[atomic.Pointer[time.Time]]
}

func (s *socket) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if at := s.readAt.Load(); at != nil && n > 0 {
		now := s.t.opts.Clock()
		at.Store(&now)
	}
	return n, err
}

// Listener wraps the listener of the node's gRPC server, so that any bytes from a peer count as a sign of life.
// Otherwise only pings count, and on a slow link they may queue behind large messages for too long.
func (t *Transport) Listener(l net.Listener) net.Listener { return listener{l, t} }

type listener struct {
	net.Listener
	t *Transport
}

// accepted is an inbound socket. It is registered in Transport.sockets until it is closed.
type accepted struct {
	socket
	from string
}

func (l listener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	a := &accepted{socket: socket{Conn: conn, t: l.t}, from: conn.RemoteAddr().String()}
	l.t.sockets.Store(a.from, a)
	return a, nil
}

func (a *accepted) Close() error {
	a.t.sockets.CompareAndDelete(a.from, a)
	return a.Conn.Close()
}

// socketOf returns the socket of an incoming stream, or nil if it has not come through Listener.
func (t *Transport) socketOf(stream context.Context) *socket {
	if from, ok := grpcpeer.FromContext(stream); ok && from.Addr != nil {
		if a, ok := t.sockets.Load(from.Addr.String()); ok {
			return &a.(*accepted).socket
		}
	}
	return nil
}

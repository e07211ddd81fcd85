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
	// readAt points to the variable in which Read stores the time at which bytes
	// arrive. If it is nil, nothing is recorded.
	readAt atomic.Pointer[atomic.Pointer[time.Time]]
}

func (s *socket) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if target := s.readAt.Load(); target != nil && n > 0 {
		now := s.t.opts.Clock()
		target.Store(&now)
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

// inboundSocket is an inbound socket. It is registered in Transport.sockets until it is closed.
type inboundSocket struct {
	socket
	remoteAddr string
}

func (l listener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	a := &inboundSocket{socket: socket{Conn: conn, t: l.t}, remoteAddr: conn.RemoteAddr().String()}
	l.t.sockets.Store(a.remoteAddr, a)
	return a, nil
}

func (a *inboundSocket) Close() error {
	a.t.sockets.CompareAndDelete(a.remoteAddr, a)
	return a.Conn.Close()
}

// socketOf returns the socket of an incoming stream, or nil if it has not come through Listener.
func (t *Transport) socketOf(streamCtx context.Context) *socket {
	if from, ok := grpcpeer.FromContext(streamCtx); ok && from.Addr != nil {
		if a, ok := t.sockets.Load(from.Addr.String()); ok {
			return &a.(*inboundSocket).socket
		}
	}
	return nil
}

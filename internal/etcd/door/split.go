package door

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Protocols are those that the TLS configuration should offer. HTTP/2 is only for gRPC, whose clients know nothing else.
var Protocols = []string{"http/1.1", "h2"}

// http2Begins is how each connection with HTTP/2 begins, and no other.
const http2Begins = "PRI"

// acceptPause is the wait after the listener has failed, for example for lack of files.
const acceptPause = 100 * time.Millisecond

// split gives each connection to the server for its protocol.
func (s *Server) split(forGRPC, forHTTP *branch) {
	for {
		raw, err := s.options.Listener.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) || tick.Sleep(s.ctx, acceptPause) != nil {
				return
			}
			continue
		}
		s.running.Go(func() {
			switch c, err := s.open(raw); {
			case err != nil:
				s.options.Logger.Debug("a client of the etcd port did not begin", "from", raw.RemoteAddr(), "error", err)
				raw.Close()
			case string(c.begun) == http2Begins:
				forGRPC.give(c)
			default:
				forHTTP.give(c)
			}
		})
	}
}

// conn is a connection whose first bytes have been read.
type conn struct {
	net.Conn
	begun []byte
	tls   credentials.TLSInfo // zero without TLS

	closing sync.Once
	closed  chan struct{}
}

// open does the handshake of TLS, and reads the first bytes.
func (s *Server) open(raw net.Conn) (*conn, error) {
	defer context.AfterFunc(s.ctx, func() { raw.Close() })()
	if err := raw.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return nil, err
	}
	c := &conn{Conn: raw, begun: make([]byte, len(http2Begins)), closed: make(chan struct{})}
	if s.options.TLS != nil {
		secure := tls.Server(raw, s.options.TLS)
		if err := secure.Handshake(); err != nil {
			return nil, err
		}
		c.Conn, c.tls.State = secure, secure.ConnectionState()
	}
	if _, err := io.ReadFull(c.Conn, c.begun); err != nil {
		return nil, err
	}
	return c, raw.SetDeadline(time.Time{})
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	if len(c.begun) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.begun)
	c.begun = c.begun[n:]
	return n, nil
}

// Close implements net.Conn.
func (c *conn) Close() error {
	defer c.closing.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// connAddr is a local address that leads back to its connection. gRPC gives calls no other way there.
type connAddr struct {
	net.Addr
	conn *conn
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return connAddr{c.Conn.LocalAddr(), c} }

// grpcConnOf returns the connection of a call, nil if it has not come through gRPC.
func grpcConnOf(call context.Context) *conn {
	p, has := peer.FromContext(call)
	if !has {
		return nil
	}
	addr, _ := p.LocalAddr.(connAddr)
	return addr.conn
}

// branch is a listener for a part of the connections.
type branch struct {
	conns chan net.Conn
	addr  net.Addr
	ctx   context.Context
	stop  context.CancelFunc
}

func newBranch(ctx context.Context, addr net.Addr) *branch {
	b := &branch{conns: make(chan net.Conn), addr: addr}
	b.ctx, b.stop = context.WithCancel(ctx)
	return b
}

func (b *branch) give(c net.Conn) {
	select {
	case b.conns <- c:
	case <-b.ctx.Done():
		c.Close()
	}
}

// Accept implements net.Listener.
func (b *branch) Accept() (net.Conn, error) {
	select {
	case c := <-b.conns:
		return c, nil
	case <-b.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (b *branch) Close() error {
	b.stop()
	return nil
}

// Addr implements net.Listener.
func (b *branch) Addr() net.Addr { return b.addr }

// handshaken are the credentials of a gRPC server whose connections come from open. It uses no other method.
type handshaken struct {
	credentials.TransportCredentials
}

// ServerHandshake implements credentials.TransportCredentials.
func (handshaken) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return c, c.(*conn).tls, nil
}

// Info implements credentials.TransportCredentials.
func (handshaken) Info() credentials.ProtocolInfo { return credentials.ProtocolInfo{} }

// withPeer tells calls over HTTP/1 who their client is, as gRPC does.
func withPeer(ctx context.Context, c net.Conn) context.Context {
	return peer.NewContext(ctx, &peer.Peer{Addr: c.RemoteAddr(), AuthInfo: c.(*conn).tls})
}

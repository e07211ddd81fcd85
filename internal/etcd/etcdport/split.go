package etcdport

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
)

// Protocols lists the ALPN protocols that the TLS configuration should offer. HTTP/1.1 comes first, so that only gRPC
// clients, which support nothing else, get HTTP/2.
var Protocols = []string{"http/1.1", "h2"}

// http2Prefix is the start of the HTTP/2 connection preface.
const http2Prefix = "PRI"

// acceptPause is the delay after Accept has failed, for example for lack of file descriptors.
const acceptPause = 100 * time.Millisecond

// split gives each connection to the server for its protocol.
func (s *Server) split(grpcListener, httpListener *admitrpc.Branch) {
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
			case string(c.peeked) == http2Prefix:
				grpcListener.Deliver(c)
			default:
				s.giveToHTTP(c, httpListener)
			}
		})
	}
}

// refusalTime is how long a refused client has to read the error response.
const refusalTime = 500 * time.Millisecond

// giveToHTTP passes a connection on if the node has memory for it. Otherwise it responds to the first
// request with an error that gives the reason.
func (s *Server) giveToHTTP(c *conn, httpListener *admitrpc.Branch) {
	accountedConn, err := s.grpc.Connect(c, c.tls)
	if err == nil {
		httpListener.Deliver(accountedConn)
		return
	}
	defer c.Close()
	// Marshaling strings and numbers cannot fail.
	text, _ := json.Marshal(errorFields(err))
	refusal := &http.Response{
		StatusCode: http.StatusServiceUnavailable, ProtoMajor: 1, ProtoMinor: 1, Close: true,
		Header:        http.Header{"Content-Type": {"application/json"}},
		ContentLength: int64(len(text)), Body: io.NopCloser(bytes.NewReader(text)),
	}
	if c.SetDeadline(time.Now().Add(refusalTime)) == nil && refusal.Write(c) == nil {
		// Closing with unread bytes would reset the connection, and lose the response.
		_, _ = io.Copy(io.Discard, c)
	}
}

// conn is a connection whose first bytes have been read.
type conn struct {
	net.Conn
	peeked []byte
	// tls is the zero value for a plain-text connection.
	tls credentials.TLSInfo
}

// open performs the TLS handshake, and reads the first bytes.
func (s *Server) open(raw net.Conn) (*conn, error) {
	defer context.AfterFunc(s.ctx, func() { raw.Close() })()
	if err := raw.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return nil, err
	}
	c := &conn{Conn: raw, peeked: make([]byte, len(http2Prefix))}
	if s.options.TLS != nil {
		tlsConn := tls.Server(raw, s.options.TLS)
		if err := tlsConn.Handshake(); err != nil {
			return nil, err
		}
		c.Conn = tlsConn
		c.tls.State = tlsConn.ConnectionState()
	}
	if _, err := io.ReadFull(c.Conn, c.peeked); err != nil {
		return nil, err
	}
	return c, raw.SetDeadline(time.Time{})
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	if len(c.peeked) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.peeked)
	c.peeked = c.peeked[n:]
	return n, nil
}

// handshakeDone provides gRPC credentials for connections on which Server.open has already done the handshake. The
// server calls only the two methods below.
type handshakeDone struct {
	credentials.TransportCredentials
}

// ServerHandshake implements credentials.TransportCredentials.
func (handshakeDone) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return c, c.(*conn).tls, nil
}

// Info implements credentials.TransportCredentials.
func (handshakeDone) Info() credentials.ProtocolInfo { return credentials.ProtocolInfo{} }

// withPeer adds the peer to the context of an HTTP/1 connection, as gRPC does.
func withPeer(ctx context.Context, c net.Conn) context.Context {
	return peer.NewContext(ctx, c.(*admitrpc.Conn).Peer())
}

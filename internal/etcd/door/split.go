package door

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

	"github.com/flotilla-kv/flotilla/internal/base/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Protocols are those that the TLS configuration should offer. HTTP/2 is only for gRPC, whose clients know nothing else.
var Protocols = []string{"http/1.1", "h2"}

// http2Begins is how each connection with HTTP/2 begins, and no other.
const http2Begins = "PRI"

// acceptPause is the wait after the listener has failed, for example for lack of files.
const acceptPause = 100 * time.Millisecond

// split gives each connection to the server for its protocol.
func (s *Server) split(forGRPC, forHTTP *admitrpc.Branch) {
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
				forGRPC.Give(c)
			default:
				s.giveToHTTP(c, forHTTP)
			}
		})
	}
}

// refusalTime is how long a client has to read why its connection is refused.
const refusalTime = 500 * time.Millisecond

// giveToHTTP passes a connection on if the node has memory for it. Otherwise it answers the first request with the reason.
func (s *Server) giveToHTTP(c *conn, forHTTP *admitrpc.Branch) {
	counted, err := s.grpc.Connect(c, c.tls)
	if err == nil {
		forHTTP.Give(counted)
		return
	}
	defer c.Close()
	text, _ := json.Marshal(errorFields(err)) // Strings and numbers cannot fail.
	refusal := &http.Response{
		StatusCode: http.StatusServiceUnavailable, ProtoMajor: 1, ProtoMinor: 1, Close: true,
		Header:        http.Header{"Content-Type": {"application/json"}},
		ContentLength: int64(len(text)), Body: io.NopCloser(bytes.NewReader(text)),
	}
	if c.SetDeadline(time.Now().Add(refusalTime)) == nil && refusal.Write(c) == nil {
		_, _ = io.Copy(io.Discard, c) // Closing with unread bytes would reset the connection, and lose the response.
	}
}

// conn is a connection whose first bytes have been read.
type conn struct {
	net.Conn
	begun []byte
	tls   credentials.TLSInfo // zero without TLS
}

// open does the handshake of TLS, and reads the first bytes.
func (s *Server) open(raw net.Conn) (*conn, error) {
	defer context.AfterFunc(s.ctx, func() { raw.Close() })()
	if err := raw.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return nil, err
	}
	c := &conn{Conn: raw, begun: make([]byte, len(http2Begins))}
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
	return peer.NewContext(ctx, c.(*admitrpc.Conn).Peer())
}

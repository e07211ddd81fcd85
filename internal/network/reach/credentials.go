package reach

import (
	"context"
	"errors"
	"net"
	"sync/atomic"

	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/internal/network/tlsalert"
)

// CountingCredentials returns credentials whose connections report the bytes that they receive. A dialer could do that too, but
// the program may have set its own. With TLS, the connections also report why the node has refused the client's certificate.
func CountingCredentials(c credentials.TransportCredentials, received func(bytes int)) credentials.TransportCredentials {
	return countingCredentials{c, received}
}

type countingCredentials struct {
	credentials.TransportCredentials
	received func(bytes int)
}

// ClientHandshake implements credentials.TransportCredentials.
func (c countingCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	if _, isTLS := info.(credentials.TLSInfo); isTLS {
		conn = tlsalert.Wrap(conn)
	}
	return countingConn{conn, c.received}, info, nil
}

type countingConn struct {
	net.Conn
	received func(bytes int)
}

// Read implements net.Conn.
func (c countingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.received(n)
	return n, err
}

// sealableCredentials wraps credentials. Once it is sealed, it keeps gRPC from reconnecting by itself,
// which might lead to another node.
type sealableCredentials struct {
	credentials.TransportCredentials
	sealed atomic.Bool
	// onConnected is called when the socket is connected, before the handshake.
	onConnected func()
}

var errLost = errors.New("the connection was lost")

// ClientHandshake implements credentials.TransportCredentials.
func (s *sealableCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if s.sealed.Load() {
		return nil, nil, errLost
	}
	s.onConnected()
	return s.TransportCredentials.ClientHandshake(ctx, authority, raw)
}

type probeKey struct{}

// IsProbe reports whether a call only identifies the node at an address. Such a call must
// not carry a password.
func IsProbe(ctx context.Context) bool { return ctx.Value(probeKey{}) != nil }

package tlsfiles

import (
	"context"
	"errors"
	"net"

	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/internal/network/tlsalert"
)

// Credentials returns credentials for gRPC clients and servers, with mutual TLS. A client checks
// that the server's certificate names the host that it has called.
func (f *Files) Credentials() credentials.TransportCredentials { return grpcCredentials{f} }

// grpcCredentials does each handshake with the latest set.
type grpcCredentials struct{ files *Files }

// ClientHandshake does the client's part of a handshake. ctx limits its duration.
func (c grpcCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := credentials.NewTLS(c.files.mutualConfig(raw, peerServer)).ClientHandshake(ctx, authority, raw)
	c.files.outgoingFailures.record("TLS handshake with a node failed", authority, err)
	if err != nil {
		return nil, nil, err
	}
	return tlsalert.Wrap(conn), info, nil
}

// ServerHandshake does the server's part of a handshake. The deadline that gRPC has set on raw
// limits its duration.
func (c grpcCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := credentials.NewTLS(c.files.mutualConfig(raw, peerCaller)).ServerHandshake(raw)
	c.files.incomingFailures.record("TLS handshake refused", raw.RemoteAddr().String(), err)
	return conn, info, err
}

// Info describes the protocol, which is TLS.
func (c grpcCredentials) Info() credentials.ProtocolInfo {
	return credentials.NewTLS(c.files.current.Load().mutual).Info()
}

// Clone returns c itself, because nothing can change it.
func (c grpcCredentials) Clone() credentials.TransportCredentials { return c }

// OverrideServerName always fails: the expected name is the host of the address.
func (c grpcCredentials) OverrideServerName(string) error {
	return errors.New("the server name cannot be changed, it is the host of the address")
}

package tlsfiles

import (
	"context"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"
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
	return &callerConn{Conn: conn}, info, nil
}

// ServerHandshake does the server's part of a handshake. The deadline that gRPC has set on raw
// limits its duration.
func (c grpcCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := credentials.NewTLS(c.files.mutualConfig(raw, peerCaller)).ServerHandshake(raw)
	c.files.incomingFailures.record("TLS handshake refused", raw.RemoteAddr().String(), err)
	return conn, info, err
}

// callerConn is a client's connection. In TLS 1.3 the server checks the client's certificate after
// the client's handshake has finished. It reports an error as an alert, and a write may fail before
// the client has read the alert.
type callerConn struct {
	net.Conn
	// hasReceived is true once the server has sent data, which means that it has accepted the certificate.
	hasReceived atomic.Bool
}

// Read records that the server has sent data.
func (c *callerConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 && !c.hasReceived.Load() {
		c.hasReceived.Store(true)
	}
	return n, err
}

// Write returns the alert, if there is one, instead of the error that it has caused.
func (c *callerConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if err != nil && !c.hasReceived.Load() {
		c.Conn.SetReadDeadline(time.Now().Add(alertWait))
		if _, reason := c.Conn.Read(make([]byte, 1)); reason != nil && !errors.Is(reason, os.ErrDeadlineExceeded) {
			err = reason
		}
	}
	return n, err
}

// alertWait limits the wait for an alert, which has usually arrived already.
const alertWait = 100 * time.Millisecond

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

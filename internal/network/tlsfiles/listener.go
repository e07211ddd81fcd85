package tlsfiles

import (
	"context"
	"crypto/tls"
	"net"
)

// Listener wraps a listener with TLS. Before using a connection, the caller has to call its
// HandshakeContext, with a time limit in the context.
func (f *Files) Listener(inner net.Listener, clients ClientCertificates) net.Listener {
	return &listener{Listener: inner, files: f, config: f.ServerConfig(clients)}
}

type listener struct {
	net.Listener
	files  *Files
	config *tls.Config
}

// Accept returns the next connection before its handshake. Otherwise a client that does not finish
// the handshake would block all others.
func (l *listener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &conn{Conn: tls.Server(raw, l.config), listener: l}, nil
}

type conn struct {
	*tls.Conn
	listener *listener
}

// HandshakeContext does the handshake. ctx limits its duration.
func (c *conn) HandshakeContext(ctx context.Context) error {
	err := c.Conn.HandshakeContext(ctx)
	c.listener.files.incomingFailures.record("TLS handshake refused", c.RemoteAddr().String(), err)
	return err
}

package node

import (
	"crypto/tls"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/flotilla-kv/flotilla/internal/base/hosts"
	"github.com/flotilla-kv/flotilla/internal/base/tlsfiles"
)

// security protects the node's connections with TLS, or not at all. With TLS, both ends of a gRPC
// connection show a certificate. Clients of the RESP port need the password or, if there is none, a
// certificate. Clients of the HTTP port need no certificate, because that port serves no values
// (docs/decisions/0005).
type security struct {
	// files is nil without TLS.
	files *tlsfiles.Files
	// mismatch holds a warning while watchTrust finds that handshakes with the new TLS files fail. The field is nil
	// without TLS.
	mismatch *atomic.Pointer[string]
}

// openSecurity loads the TLS files, if there are any.
func (n *Node) openSecurity() error {
	if !n.options.TLS.Given() {
		return nil
	}
	n.security.mismatch = new(atomic.Pointer[string])
	var err error
	n.security.files, err = n.loadTLS()
	if err != nil {
		return err
	}
	n.logger.Info("TLS is enabled", "not_after", n.security.files.Expires().UTC().Format(time.RFC3339),
		"resp_wants_certificate", respClients(n.options.RespPassword) == tlsfiles.ClientCertRequired)
	return nil
}

// loadTLS loads the TLS files. The certificate has to name the host at which others reach
// this node. If Listen has a host name, and the certificate contains that name but not its
// IP address, the node advertises the name instead of the address.
func (n *Node) loadTLS() (*tlsfiles.Files, error) {
	advertised, name := n.listeners.hosts[grpcIndex], n.listeners.ports[grpcIndex].host()
	files, err := tlsfiles.Load(tlsfiles.Options{Paths: n.options.TLS, Host: advertised, Logger: n.logger})
	if err == nil || n.options.advertised() != "" || !hosts.IsName(name) {
		return files, err
	}
	files, err = tlsfiles.Load(tlsfiles.Options{Paths: n.options.TLS, Host: name, Logger: n.logger})
	if err != nil {
		return nil, err
	}
	for i, host := range n.listeners.hosts {
		if host == advertised {
			n.listeners.hosts[i] = name
		}
	}
	n.listeners.setAddresses(n.options.Name)
	return files, nil
}

// credentials returns the credentials for gRPC clients and servers.
func (s security) credentials() credentials.TransportCredentials {
	if s.files == nil {
		return insecure.NewCredentials()
	}
	return s.files.Credentials()
}

// handshakeTimeout limits handshakes at the gRPC and RESP ports. httpHeaderTimeout does so at the
// HTTP port.
const handshakeTimeout = 5 * time.Second

// respListener adds TLS to the RESP port, if TLS is enabled.
func (s security) respListener(inner net.Listener, password string) net.Listener {
	if s.files == nil {
		return inner
	}
	return s.files.Listener(inner, respClients(password))
}

// respClients returns whether clients of the RESP port need a certificate. They do unless there is a password.
func respClients(password string) tlsfiles.ClientCertificates {
	if password == "" {
		return tlsfiles.ClientCertRequired
	}
	return tlsfiles.ClientCertNotRequired
}

// httpListener adds TLS to the HTTP port, if TLS is enabled. net/http recognises a
// tls.Conn: it limits the handshake, and sends an error to clients that do not use TLS.
func (s security) httpListener(inner net.Listener) net.Listener {
	if s.files == nil {
		return inner
	}
	return tls.NewListener(inner, s.files.ServerConfig(tlsfiles.ClientCertNotRequired))
}

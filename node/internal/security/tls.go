package security

import (
	"crypto/tls"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
)

// TLS protects the node's connections with TLS, or not at all. With TLS, both ends of a gRPC
// connection show a certificate. Clients of the RESP port need the password or, if there is none, a
// certificate. Clients of the HTTP port need no certificate, because that port serves no values.
//
// All ports share one certificate, key and CA. Settings for each port would allow many wrong combinations, and make it
// easy to leave a port open.
type TLS struct {
	// Files is nil without TLS.
	Files *tlsfiles.Files
	// mismatch holds a warning while WatchTrust finds that handshakes with the new TLS files fail. The field is nil
	// without TLS.
	mismatch *atomic.Pointer[string]
}

// New returns the protection by the given files, and logs it. The zero TLS stands for plain text.
func New(files *tlsfiles.Files, respPassword string, logger *slog.Logger) TLS {
	logger.Info("TLS is enabled", "not_after", files.Expires().UTC().Format(time.RFC3339),
		"resp_wants_certificate", respClients(respPassword) == tlsfiles.ClientCertRequired)
	return TLS{Files: files, mismatch: new(atomic.Pointer[string])}
}

// Credentials returns the credentials for gRPC clients and servers.
func (s TLS) Credentials() credentials.TransportCredentials {
	if s.Files == nil {
		return insecure.NewCredentials()
	}
	return s.Files.Credentials()
}

// Names returns the common names of the certificates that the node's connections may use. It returns none without TLS.
func (s TLS) Names() []string {
	if s.Files == nil {
		return nil
	}
	return s.Files.Names()
}

// HandshakeTimeout limits handshakes at the gRPC and RESP ports. The HTTP port has its own
// limit.
const HandshakeTimeout = 5 * time.Second

// RespListener adds TLS to the RESP port, if TLS is enabled.
func (s TLS) RespListener(inner net.Listener, password string) net.Listener {
	if s.Files == nil {
		return inner
	}
	return s.Files.Listener(inner, respClients(password))
}

// respClients returns whether clients of the RESP port need a certificate. They do unless there is a password.
func respClients(password string) tlsfiles.ClientCertificates {
	if password == "" {
		return tlsfiles.ClientCertRequired
	}
	return tlsfiles.ClientCertNotRequired
}

// HTTPListener adds TLS to the HTTP port, if TLS is enabled. net/http recognises a
// tls.Conn: it limits the handshake, and sends an error to clients that do not use TLS.
func (s TLS) HTTPListener(inner net.Listener) net.Listener {
	if s.Files == nil {
		return inner
	}
	return tls.NewListener(inner, s.Files.ServerConfig(tlsfiles.ClientCertNotRequired))
}

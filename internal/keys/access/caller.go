package access

import (
	"context"
	"crypto/x509"
	"net"
	"slices"
)

// Caller identifies the sender of a gRPC call.
type Caller interface {
	// User returns the caller's user with its current rights, or nil if the caller needs no checks, such as a node.
	User() *User
	// Name returns the name to record as the author of an administrative request, or "" if a node initiated it.
	Name() string
	// RecordRefusal records a refusal.
	RecordRefusal(*Refusal)
}

type callerKey struct{}

// WithCaller returns a copy of ctx that carries c.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns the caller that ctx carries. If there is none, the call comes from the node itself.
func CallerOf(ctx context.Context) Caller {
	if c, ok := ctx.Value(callerKey{}).(Caller); ok {
		return c
	}
	return OnBehalfOf("")
}

// OnBehalfOf is the Caller that a node uses when it acts for the named user, whose rights it has already checked.
type OnBehalfOf string

// User implements Caller.
func (OnBehalfOf) User() *User { return nil }

// Name implements Caller.
func (name OnBehalfOf) Name() string { return string(name) }

// RecordRefusal implements Caller.
func (OnBehalfOf) RecordRefusal(*Refusal) {}

// NameHeader is the gRPC header that names the original user when a node forwards an administrative request.
const NameHeader = "flotilla-user-bin"

// HostHeader is like NameHeader, for the host of that user's client.
const HostHeader = "flotilla-host-bin"

// OptionalHeader is the gRPC header of a call that the client can do without. Nodes check such a call like any other, but
// do not count its permission among those that the client needs.
const OptionalHeader = "flotilla-optional"

// Remote is OnBehalfOf for a client whose host is known.
type Remote struct {
	OnBehalfOf
	ClientHost string
}

// Host returns the host of the client.
func (r Remote) Host() string { return r.ClientHost }

// HostOf returns the host to record beside the name of a caller, or "" if it is unknown.
func HostOf(c Caller) string {
	if remote, ok := c.(interface{ Host() string }); ok {
		return remote.Host()
	}
	return ""
}

// CertificateOf returns the certificate of a caller, or nil if it has none or has logged in with a password.
func CertificateOf(c Caller) *x509.Certificate {
	if direct, ok := c.(interface{ Certificate() *x509.Certificate }); ok {
		return direct.Certificate()
	}
	return nil
}

// HostIn returns an address without its port.
func HostIn(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return addr
}

// IsServerCertificate reports whether a certificate is usable as that of a server, as those of nodes must be. It may be nil.
func IsServerCertificate(certificate *x509.Certificate) bool {
	if certificate == nil || len(certificate.DNSNames)+len(certificate.IPAddresses) == 0 {
		return false
	}
	usage := certificate.ExtKeyUsage
	return len(usage) == 0 || slices.Contains(usage, x509.ExtKeyUsageServerAuth) || slices.Contains(usage, x509.ExtKeyUsageAny)
}

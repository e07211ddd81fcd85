package guard

import (
	"context"
	"crypto/x509"
	"net"
	"slices"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// caller is the sender of one call. It implements access.Caller.
type caller struct {
	guard       *Guard
	method      string
	addr        string
	certificate *x509.Certificate // nil without TLS
	login       *login            // nil if it has none. Otherwise only this counts
	saysNode    bool
	author      []string // whom it names as the author of an order, if it does

	last atomic.Pointer[standing]
}

// standing is what a caller is, as of a shard map.
type standing struct {
	of    *shardmap.Map
	users *access.Table
	node  bool
	user  *access.User // nil for a node, and for a certificate that may do everything
	// stranger says that the certificate is neither that of a node nor that of a user.
	stranger bool
}

func (g *Guard) newCaller(ctx context.Context, method string) *caller {
	c := &caller{guard: g, method: method, saysNode: wire.FromNode(ctx), author: metadata.ValueFromIncomingContext(ctx, access.NameHeader)}
	c.login = loginOf(ctx)
	if from, known := peer.FromContext(ctx); known {
		c.addr = from.Addr.String()
		if info, is := from.AuthInfo.(credentials.TLSInfo); is && len(info.State.VerifiedChains) > 0 {
			c.certificate = info.State.VerifiedChains[0][0]
		}
	}
	return c
}

// userName is the user that the caller has unless it is a node.
func (c *caller) userName() string {
	switch {
	case c.login != nil:
		return c.login.name
	case c.certificate == nil:
		return access.Default
	}
	return c.certificate.Subject.CommonName
}

// standing returns what the caller is now. It is the same value until the shard map or the users change.
func (c *caller) standing() *standing {
	users := c.guard.options.Users
	m := users.Map() // before the table, which is then at least as new
	t := users.Table()
	if s := c.last.Load(); s != nil && s.of == m && s.users == t {
		return s
	}
	s := &standing{of: m, users: t}
	if c.login != nil {
		s.user = c.guard.userOf(t, c.login)
	} else {
		c.identify(s)
	}
	c.last.Store(s)
	return s
}

// identify completes the standing of a caller without a login.
func (c *caller) identify(s *standing) {
	t := s.users
	s.node = c.isNode(s.of)
	u := t.User(c.userName())
	if c.certificate != nil && u != nil && u.Revision == 0 {
		u = nil // the name default gives nothing that an operator has not given it
	}
	switch s.stranger = u == nil && !s.node; {
	case s.node, s.stranger && !t.Enforced:
	case s.stranger || !u.On:
		s.user = access.Nobody(c.userName())
	default:
		s.user = u
	}
}

func (c *caller) isNode(m *shardmap.Map) bool {
	if c.certificate == nil {
		return c.saysNode && !c.guard.options.TLS
	}
	if m == nil || !c.isServer() {
		return false
	}
	return slices.ContainsFunc(m.Nodes, func(n shardmap.Node) bool { return c.names(n.Addr) }) || slices.ContainsFunc(c.guard.options.Moved(m), c.names)
}

// isServer reports whether a node could show the caller's certificate to those who call it.
func (c *caller) isServer() bool {
	if c.certificate == nil || len(c.certificate.DNSNames)+len(c.certificate.IPAddresses) == 0 {
		return false
	}
	usage := c.certificate.ExtKeyUsage
	return len(usage) == 0 || slices.Contains(usage, x509.ExtKeyUsageServerAuth) || slices.Contains(usage, x509.ExtKeyUsageAny)
}

// names reports whether the caller's certificate names the host of an address.
func (c *caller) names(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && c.certificate.VerifyHostname(host) == nil
}

// User implements access.Caller.
func (c *caller) User() *access.User { return c.standing().user }

// Name implements access.Caller.
func (c *caller) Name() string {
	if len(c.author) == 1 && c.standing().node {
		return c.author[0]
	}
	return c.userName()
}

// Refused implements access.Caller.
func (c *caller) Refused(r *access.Refusal) {
	c.guard.options.Users.Log.Add(r, access.AtGRPC, "addr="+c.addr+" user="+c.userName()+" cmd="+c.method)
}

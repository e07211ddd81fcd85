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

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// caller is the sender of one gRPC call. Its methods find out from its password or certificate whether it is a node or a
// user, so that the Guard can check its rights. It implements access.Caller.
type caller struct {
	guard  *Guard
	method string
	addr   string
	// certificate is nil without TLS.
	certificate *x509.Certificate
	// login is nil if the call has no credentials. If there is a login, it takes precedence over the certificate.
	login      *login
	claimsNode bool
	// isOptional is true if the call has access.OptionalHeader.
	isOptional bool
	// onBehalfOf has the values of access.NameHeader, with which a node names the user on whose behalf it calls.
	onBehalfOf []string
	// clientHost has those of access.HostHeader.
	clientHost []string

	lastIdentity atomic.Pointer[identity]
}

// identity is the result of authenticating a caller against one version of the shard map and the users.
type identity struct {
	shardMap *shardmap.Map
	users    *access.Table
	isNode   bool
	// user is nil for a node, and for a certificate that may do everything.
	user *access.User
	// unknownCert is true if the certificate belongs neither to a node nor to a user.
	unknownCert bool
	// mayJoin is true for an unknown certificate with which a node may register.
	mayJoin bool
	// unproven is the user "default" if the caller has neither TLS nor that user's password. Its rights apply only to the
	// calls that need no password.
	unproven *access.User
}

// isBelowLevel9 reports whether the cluster is known to be below feature level 9. From that level on, a node's certificate
// needs a registered name, and a caller without TLS needs the password of "default", if it has one.
func (id *identity) isBelowLevel9() bool {
	return id.shardMap != nil && id.shardMap.Level < protocol.Level9
}

func (g *Guard) newCaller(ctx context.Context, method string) *caller {
	c := &caller{guard: g, method: method, claimsNode: wire.IsFromNode(ctx), onBehalfOf: metadata.ValueFromIncomingContext(ctx, access.NameHeader)}
	c.clientHost = metadata.ValueFromIncomingContext(ctx, access.HostHeader)
	c.isOptional = len(metadata.ValueFromIncomingContext(ctx, access.OptionalHeader)) > 0
	c.login = loginOf(ctx)
	if sender, ok := peer.FromContext(ctx); ok {
		c.addr = sender.Addr.String()
		if info, ok := sender.AuthInfo.(credentials.TLSInfo); ok && len(info.State.VerifiedChains) > 0 {
			c.certificate = info.State.VerifiedChains[0][0]
		}
	}
	return c
}

// userName returns the name of the user that the caller claims to be.
func (c *caller) userName() string {
	switch {
	case c.login != nil:
		return c.login.name
	case c.certificate == nil:
		return access.Default
	}
	return c.certificate.Subject.CommonName
}

// identity returns the caller's current identity. It returns the same pointer until the shard map or the users change.
func (c *caller) identity() *identity {
	users := c.guard.options.Users
	// Read the map first, so that the table of users is at least as new.
	m := users.Map()
	t := users.Table()
	if cached := c.lastIdentity.Load(); cached != nil && cached.shardMap == m && cached.users == t {
		return cached
	}
	id := &identity{shardMap: m, users: t}
	if c.login != nil {
		id.user = c.guard.userOf(t, c.login)
	} else {
		c.identify(id)
	}
	c.lastIdentity.Store(id)
	return id
}

// identify fills in the identity of a caller without a login (a name and a password). Its user is that of its certificate,
// or "default" if it has none. An unknown certificate may do everything until an operator has rights enforced.
func (c *caller) identify(id *identity) {
	t := id.users
	id.isNode = c.isNode(id.shardMap, t)
	u := t.User(access.Default)
	if c.certificate != nil {
		u = t.UserOfCertificate(c.certificate)
	}
	id.unknownCert = u == nil && !id.isNode
	id.mayJoin = id.unknownCert && c.mayBecomeNode(t)
	switch {
	case id.isNode, id.unknownCert && !t.Enforced:
	case id.unknownCert:
		id.user = access.UnknownCertificate(c.userName())
	case !u.On:
		id.user = access.Nobody(c.userName())
	case c.certificate == nil && c.guard.options.RedisPasswords.Protect(u):
		id.user, id.unproven = access.MissingPassword(), u
		if id.isBelowLevel9() {
			id.user = u
		}
	default:
		id.user = u
	}
}

func (c *caller) isNode(m *shardmap.Map, t *access.Table) bool {
	if c.certificate == nil {
		return c.claimsNode && !c.guard.options.HasTLS
	}
	if m == nil || !c.isServer() {
		return false
	}
	if m.Level >= protocol.Level9 && !c.hasNameOfNode(t) {
		return false
	}
	return slices.ContainsFunc(m.Nodes, func(n shardmap.Node) bool { return c.certMatchesHost(n.Addr) }) || slices.ContainsFunc(c.guard.options.MovedAddresses(m), c.certMatchesHost)
}

// hasNameOfNode reports whether the common name in the caller's certificate counts as that of a node.
func (c *caller) hasNameOfNode(t *access.Table) bool {
	if t.NamesNode(c.certificate) {
		return true
	}
	// Nodes that restart with new names can register them only at a config group with a majority, and may have to form it
	// first. This gives a certificate nothing that it could not get by registering.
	return c.claimsNode && c.mayBecomeNode(t) && !c.guard.options.HasConfigQuorum()
}

// mayBecomeNode reports whether the caller's certificate is valid for a server, and has never had a user.
func (c *caller) mayBecomeNode(t *access.Table) bool {
	return c.isServer() && t.UserOfCertificate(c.certificate) == nil && !t.WasUser(c.userName())
}

// IsNodeCertificate reports whether a certificate is that of a node of the cluster.
func (g *Guard) IsNodeCertificate(certificate *x509.Certificate) bool {
	c := &caller{guard: g, certificate: certificate, claimsNode: true}
	return c.identity().isNode
}

// isServer reports whether the caller's certificate is usable as a server certificate.
func (c *caller) isServer() bool { return access.IsServerCertificate(c.certificate) }

// certMatchesHost reports whether the caller's certificate is valid for the host of addr.
func (c *caller) certMatchesHost(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && c.certificate.VerifyHostname(host) == nil
}

// User implements access.Caller.
func (c *caller) User() *access.User { return c.identity().user }

// Name implements access.Caller.
func (c *caller) Name() string {
	if len(c.onBehalfOf) == 1 && c.identity().isNode {
		return c.onBehalfOf[0]
	}
	return c.userName()
}

// Certificate returns the certificate that identifies the caller; see access.CertificateOf.
func (c *caller) Certificate() *x509.Certificate {
	if c.login != nil {
		return nil
	}
	return c.certificate
}

// Host returns the host of the client that Name names; see access.HostOf.
func (c *caller) Host() string {
	switch {
	case len(c.onBehalfOf) != 1 || !c.identity().isNode:
		return access.HostIn(c.addr)
	case len(c.clientHost) == 1:
		return c.clientHost[0]
	}
	return ""
}

// RecordRefusal logs a refusal of this caller. It implements access.Caller.
func (c *caller) RecordRefusal(r *access.Refusal) {
	c.guard.options.Users.Log.Add(r, access.ContextGRPC, "addr="+c.addr+" user="+c.userName()+" cmd="+c.method)
}

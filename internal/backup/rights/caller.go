package rights

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/metadata"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Optional returns a context for calls that a command can do without. The lack of a right that only they use does not
// keep an operator from enforcing rights.
func Optional(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, access.OptionalHeader, "1")
}

// Credentials are what a command presents to a cluster.
type Credentials struct {
	// Certificate is nil without TLS.
	Certificate *x509.Certificate
	// User is empty unless the command logs in. Then the certificate does not count.
	User     string
	Password access.Password
}

// Caller is the identity with which a restore or a take-over reaches the target, the cluster that gets the old cluster's
// users. Its methods check that installing those users would not lock the command itself out.
type Caller struct {
	name   string
	hasTLS bool
	// isNode is true for the certificate of a node, which no rule restricts.
	isNode bool
	// isServer is true for a certificate that a node could use.
	isServer bool
	// needsPassword is true if the cluster compares password with those of the caller's user.
	needsPassword bool
	password      access.Password
}

// At returns the identity that the credentials give at a cluster.
func (c Credentials) At(m *shardmap.Map) Caller {
	certificate := c.Certificate
	if c.User != "" {
		return Caller{name: c.User, hasTLS: certificate != nil, needsPassword: true, password: c.Password}
	}
	if certificate == nil {
		return Caller{name: access.Default, needsPassword: m.Level >= protocol.Level9}
	}
	namesNode := func(n shardmap.Node) bool { return certificate.VerifyHostname(access.HostIn(n.Addr)) == nil }
	isServer := access.IsServerCertificate(certificate)
	return Caller{name: certificate.Subject.CommonName, hasTLS: true, isServer: isServer, isNode: isServer && slices.ContainsFunc(m.Nodes, namesNode)}
}

// among returns the identity at a cluster whose nodes have registered the given common names, if any. The shard map of a
// client does not have them.
func (c Caller) among(nodes []shardmap.NodeCertificate) Caller {
	if len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n shardmap.NodeCertificate) bool { return n.Name == c.name }) {
		c.isNode = false
	}
	return c
}

// userIn returns the configured user that restricts the caller, if a set has one.
func (c Caller) userIn(users userSet) (User, bool) {
	own, exists := users[c.name]
	return own, exists && !own.IsUnchanged && !c.isNode
}

var errNoTLS = errors.New("rights cannot be enforced without TLS, and the old cluster enforced them: use a cluster with TLS")

// checkMayInstall returns an error unless the caller can make some changes at a cluster with the given users, and can
// open it afterwards.
func (c Caller) checkMayInstall(existing userSet, ch changes) error {
	if ch.enforces && !c.hasTLS {
		return errNoTLS
	}
	if own, exists := c.userIn(existing); exists && !own.has("acl|setuser") {
		return fmt.Errorf("your user %q lacks the right +acl|setuser: grant it with flotilla user set, or use a user that has it", c.name)
	}
	if own, isAdded := c.userIn(setOf(ch.users)); isAdded {
		if u := own.Parse(); c.needsPassword && !u.NoPass && !c.password.Among(u.Passwords) {
			return c.passwordError(own)
		}
		// The caller still has to open the cluster, which needs the rights of a restore.
		for _, right := range []string{"acl|setuser", "acl|list", "flotilla|restore", "flotilla|backup"} {
			if !own.has(right) {
				return fmt.Errorf("your own user %q would lose the right +%s: use one that the old cluster has not restricted", c.name, right)
			}
		}
	}
	// A user with the name of a node's certificate could take that node's rights away, and "default" is open to other clients.
	if ch.addsCaller && (c.isServer || c.name == "" || c.name == access.Default) {
		return fmt.Errorf("enforcing rights would lock you out, because your certificate for %q cannot get a user: use that of a client", c.name)
	}
	return nil
}

// passwordError explains why the caller could not log in as the user that it would get.
func (c Caller) passwordError(own User) error {
	switch {
	case len(own.Parse().Passwords) == 0:
		return fmt.Errorf("your own user %q would need a password, and the backup has none: "+
			"first give the user one here with flotilla user set, and pass it with --login-password-file", c.name)
	case c.password == access.Password{}, c.password == access.Hash(nil):
		return fmt.Errorf("your own user %q would need a password: pass it with --login-password-file", c.name)
	}
	return fmt.Errorf("your own user %q would get the old cluster's rules, and then does not accept the password in --login-password-file: "+
		"pass the one that it had there", c.name)
}

// needsUser reports whether enforcing rights would lock the caller out of a cluster that has these sets of users.
func (c Caller) needsUser(existing, added userSet) bool {
	_, exists := c.userIn(existing)
	_, isAdded := c.userIn(added)
	return !c.isNode && !c.needsPassword && !exists && !isAdded
}

// newUser returns a user with the rights that a certificate without a user has until rights are enforced.
func (c Caller) newUser() User { return User{Name: c.name, Rules: []byte("on\n~*\n&*\n+@all")} }

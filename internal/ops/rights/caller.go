package rights

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"

	"google.golang.org/grpc/metadata"

	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Optional returns a context for calls that a command can do without. The lack of a right that only they use does not
// keep an operator from enforcing rights.
func Optional(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, access.OptionalHeader, "1")
}

// Caller is the identity with which a command reaches the target.
type Caller struct {
	name   string
	hasTLS bool
	// isNode is true for the certificate of a node, which no rule restricts.
	isNode bool
}

// CallerOf returns the identity of a certificate at a cluster. The certificate is nil without TLS.
func CallerOf(certificate *x509.Certificate, m *shardmap.Map) Caller {
	if certificate == nil {
		return Caller{name: access.Default}
	}
	namesNode := func(n shardmap.Node) bool { return certificate.VerifyHostname(access.HostIn(n.Addr)) == nil }
	return Caller{name: certificate.Subject.CommonName, hasTLS: true,
		isNode: access.IsServerCertificate(certificate) && slices.ContainsFunc(m.Nodes, namesNode)}
}

// checkKeepsRights returns an error if the caller would be locked out of a cluster with the given users, once some more
// are added, and rights are enforced if enforces is true.
func (c Caller) checkKeepsRights(existing userSet, added []User, enforces bool) error {
	if own, exists := existing[c.name]; c.isNode || (exists && !own.IsUnchanged) {
		return nil
	}
	own, isAdded := setOf(added)[c.name]
	if !isAdded || own.IsUnchanged {
		if enforces && c.hasTLS {
			return fmt.Errorf("enforcing rights would lock you out, because there is no user %q for your certificate", c.name)
		}
		return nil
	}
	u := own.Parse()
	// The caller still has to open the cluster, which needs the rights of a restore.
	for _, right := range []string{"acl|setuser", "acl|list", "flotilla|restore", "flotilla|backup"} {
		if !u.On || u.Permit(access.CallOf(right)) != nil {
			return fmt.Errorf("your own user %q would lose the right +%s", c.name, right)
		}
	}
	return nil
}

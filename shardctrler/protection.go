package shardctrler

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// From feature level 9 on, a cluster with TLS checks the rights of every client, and one without demands the password of the
// user "default". This file decides which users a cluster gets when it is created at that level or upgraded to it, and which
// recently seen clients block the upgrade because it would lock them out. To adopt a client is to create a user for its
// certificate. A server certificate never gets a user this way: it may be meant for a node, which could then never join.

// clientsNamedMax limits the clients that a response lists.
const clientsNamedMax = 50

// allRights are the rules of a user that may do everything, and logs in only with its certificate.
var allRights = []string{"on", "~*", "&*", "+@all"}

// newUser returns the command that creates a user.
func newUser(name string, rules []string) (topology.PutUser, error) {
	if err := access.CheckCertificateName(name); err != nil {
		return topology.PutUser{}, err
	}
	stored, err := access.Edit(name, "", rules)
	return topology.PutUser{Name: name, Rules: stored, RedactedRules: redactRules(stored)}, err
}

// firstProtection returns the protection of the cluster that this node creates. The certificate is that of the caller of
// Init, or nil. The warning is set if that caller gets no rights.
func firstProtection(o *Options, caller *x509.Certificate) (p topology.Protection, warning string, err error) {
	names := o.CertificateNames()
	for _, name := range names {
		p.Nodes = append(p.Nodes, shardmap.NodeCertificate{Node: 1, Name: name})
	}
	if caller == nil {
		return p, "", nil
	}
	name := caller.Subject.CommonName
	switch isServer, isNodeName := access.IsServerCertificate(caller), slices.Contains(names, name); {
	case isServer && isNodeName && namesKnownHost(o, caller):
		return p, "", nil
	case isServer && !isNodeName:
		return p, fmt.Sprintf("your certificate is valid for a server, so it gets no user. Unless it is a node's, run with a node's "+
			"certificate: flotilla user set %q 'on ~* &* +@all'", name), nil
	case isNodeName:
		return p, "", topology.Invalidf("your certificate has the common name %q of the node's certificate, so it could get no user: "+
			"run init with the node's own certificate, or with one that has another common name", name)
	}
	u, err := newUser(name, allRights)
	if err != nil {
		return p, "", topology.Invalidf("your certificate %q could get no user: %v", name, err)
	}
	p.Users = append(p.Users, u)
	return p, "", nil
}

// namesKnownHost reports whether a certificate is valid for the host of this node, or of one that it knows.
func namesKnownHost(o *Options, certificate *x509.Certificate) bool {
	isNamed := func(p Peer) bool { return certificate.VerifyHostname(access.HostIn(p.Addr)) == nil }
	return isNamed(Peer{Addr: o.Registration.Addr}) || slices.ContainsFunc(o.Peers.Peers(), isNamed)
}

// accessReview says what raising a cluster to feature level 9 does to its clients.
type accessReview struct {
	protection topology.Protection
	// obstacles says why the level must not rise yet. changes tells the operator what happens if it does.
	obstacles, changes []string
}

// reviewAccess reviews the responses of all nodes.
func reviewAccess(s *topology.State, nodes []*memberLevels, o UpgradeOrder) (r accessReview) {
	nodeNames := make(map[string]bool)
	var seen []*flotillav1.SeenClient
	for _, n := range nodes {
		for _, name := range toStrings(n.response.GetCertificateNames()) {
			r.protection.Nodes = append(r.protection.Nodes, shardmap.NodeCertificate{Node: n.id, Name: name})
			if !nodeNames[name] && topology.IsNameOfUser(s, name) {
				r.obstacles = append(r.obstacles, fmt.Sprintf("user %q: it has the common name of the certificate of node %s. "+
					"Give its clients a user with another name, and delete it", name, n.name))
			}
			nodeNames[name] = true
		}
		seen = append(seen, n.response.GetClients()...)
	}
	if len(nodeNames) == 0 {
		r.reviewWithoutTLS(seen, o)
	} else {
		deletions := topology.Deletions(s)
		seen = slices.DeleteFunc(seen, func(c *flotillav1.SeenClient) bool { return c.MayBeNode && nodeNames[string(c.Name)] })
		for _, c := range certificatesOf(seen) {
			c.hasNodeName = nodeNames[c.name]
			c.deletedAt, c.wasDeleted = deletions[c.name]
			r.reviewCertificate(s, c, o)
		}
	}
	r.obstacles, r.changes = withoutSurplus(r.obstacles), withoutSurplus(r.changes)
	if len(nodeNames) > 0 && !s.Access.Enforced {
		r.changes = append(r.changes, "rights are now enforced: a certificate must be that of a node or a user, and the web page needs a password")
	}
	return r
}

// reviewWithoutTLS reviews the clients that have not sent the password of the user "default". Only their hosts are known.
func (r *accessReview) reviewWithoutTLS(seen []*flotillav1.SeenClient, o UpgradeOrder) {
	slices.SortFunc(seen, func(a, b *flotillav1.SeenClient) int {
		return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(b.LastMs, a.LastMs))
	})
	for _, c := range slices.CompactFunc(seen, func(a, b *flotillav1.SeenClient) bool { return a.Host == b.Host }) {
		client := fmt.Sprintf("a Go client or command (%s)", lastSeen(c))
		if o.Force {
			r.changes = append(r.changes, client+" now needs the password of the user default")
		} else {
			r.obstacles = append(r.obstacles, client+": it has not sent the password of the user default. "+
				"Give it Options.Password or --login-password-file, and then pass --force")
		}
	}
}

func withoutSurplus(lines []string) []string {
	if len(lines) <= clientsNamedMax {
		return lines
	}
	return append(lines[:clientsNamedMax], fmt.Sprintf("%d more clients", len(lines)-clientsNamedMax))
}

// seenCertificate is what the cluster knows about the recent clients with one common name.
type seenCertificate struct {
	name   string
	latest *flotillav1.SeenClient
	// usesGRPC and usesRedis say at which ports it was seen.
	usesGRPC, usesRedis bool
	// isServer is false if only nodes of release 0.8.0 have seen it.
	isServer    bool
	hasNodeName bool
	// wasDeleted is true if it had a user until deletedAt, in Unix milliseconds.
	wasDeleted bool
	deletedAt  int64
}

// certificatesOf merges clients by their names, and sorts them.
func certificatesOf(seen []*flotillav1.SeenClient) (all []*seenCertificate) {
	byName := make(map[string]*seenCertificate)
	for _, client := range seen {
		name := string(client.Name)
		if byName[name] == nil {
			byName[name] = &seenCertificate{name: name, latest: client}
		}
		c := byName[name]
		if client.LastMs > c.latest.LastMs {
			c.latest = client
		}
		c.usesRedis = c.usesRedis || client.Door == "redis"
		c.usesGRPC = c.usesGRPC || client.Door != "redis"
		c.isServer = c.isServer || client.GetIsServer()
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		all = append(all, byName[name])
	}
	return all
}

// lastSeen describes the latest call of a client.
func lastSeen(c *flotillav1.SeenClient) string {
	return fmt.Sprintf("last seen from %s at %s", c.Host, time.UnixMilli(c.LastMs).UTC().Format(time.RFC3339))
}

// reviewCertificate adopts a client, lets it be locked out, or makes it an obstacle.
func (r *accessReview) reviewCertificate(s *topology.State, c *seenCertificate, o UpgradeOrder) {
	_, hasUser := s.User(c.name)
	isGone := c.wasDeleted && c.latest.LastMs <= c.deletedAt
	if isGone || (hasUser && c.name != access.Default) {
		return
	}
	client := fmt.Sprintf("the client %q (%s)", c.name, lastSeen(c.latest))
	u, remedy := c.adoption(s)
	mayLockOut := o.Force || (o.AdoptClients && c.wasDeleted)
	switch {
	case remedy == "" && o.AdoptClients:
		r.protection.Users = append(r.protection.Users, u)
		r.changes = append(r.changes, fmt.Sprintf("created the user %q: %s", u.Name, u.RedactedRules))
	case mayLockOut && c.name != o.Caller:
		r.changes = append(r.changes, client+" has no user, and is now refused")
	case remedy == "":
		r.obstacles = append(r.obstacles, client+": its certificate has no user. Create one with `flotilla user set`, or pass --adopt-clients")
	default:
		r.obstacles = append(r.obstacles, client+": "+remedy)
	}
}

// adoption returns a user with the rights that the client has now. If there can be none, it says what the operator can
// do instead.
func (c *seenCertificate) adoption(s *topology.State) (u topology.PutUser, remedy string) {
	const byHand = "Create its user with `flotilla user set`, or lock it out with --force"
	stored, _ := s.User(access.Default)
	defaultUser := access.ParseDefault(stored.Rules)
	rules := allRights
	switch {
	case c.hasNodeName:
		return u, "its certificate has the common name of a node's, so it can get no user. Give it another certificate. " +
			"Then pass --force, with a certificate that has another common name too"
	case c.wasDeleted:
		return u, "its user was deleted, but it still connects. Create the user again, or lock it out with --adopt-clients or --force"
	case c.isServer:
		return u, "its certificate has no user, and is not adopted because it is valid for a server too. " + byHand
	case c.usesRedis && c.usesGRPC && !defaultUser.Unrestricted():
		return u, "its certificate has no user, and is not adopted because it has all rights at the gRPC port, but only those of default at the Redis port. " + byHand
	case !c.usesGRPC:
		// It has acted as the default user, whose rule nopass would open the new user to everybody.
		rules = append(access.RulesWithLimits(defaultUser), "resetpass")
	}
	u, err := newUser(c.name, rules)
	if err != nil {
		return u, err.Error() + ". Give it another certificate, and then pass --force"
	}
	return u, ""
}

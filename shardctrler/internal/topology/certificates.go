package topology

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// From feature level 9 on, the common name of a certificate is either a node's or a user's. A name that has been a user's
// never becomes a node's, because that user's certificate may be valid for a server too.

// These are the limits of shardmap.Certificates. Changing one needs a new feature level.
const (
	// namesOfNodeMax limits the common names of one node. It has several while it renews its certificate.
	namesOfNodeMax = 8
	// formerUsersMax limits the deleted users that are remembered. The oldest is forgotten first.
	formerUsersMax = 16_384
)

// defaultUser exists in every cluster, so an operator must be able to change it whatever the nodes are called.
const defaultUser = "default"

// NameCertificates replaces the common names of a node's certificates. The first name in a cluster shows that it has
// begun to use TLS, and so enforces rights. The command needs feature level 9. Its result is nil.
type NameCertificates struct {
	Node  raft.NodeID
	Names []string
}

func (NameCertificates) tag() byte { return tagNameCertificates }

// AddFormerUsers remembers the users that another cluster has deleted, whose keys this one receives. It skips the names of
// this cluster's nodes. The command needs feature level 9. Its result is nil.
type AddFormerUsers struct {
	// Digests is like shardmap.Certificates.FormerUsers.
	Digests []uint64
}

func (AddFormerUsers) tag() byte { return tagAddFormerUsers }

// Check returns an error if the command cannot be applied.
func (c AddFormerUsers) Check(s *State) error {
	if !s.Has(protocol.Level9) {
		return Stalef("remembering deleted users needs feature level 9")
	}
	if len(c.Digests) > formerUsersMax {
		return Invalidf("%d deleted users: want at most %d", len(c.Digests), formerUsersMax)
	}
	return nil
}

func (c AddFormerUsers) applyTo(d *draft) error {
	if err := c.Check(&d.State); err != nil {
		return err
	}
	added := d.certificates.UnknownFormerUsers(c.Digests)
	if len(added) == 0 {
		return nil
	}
	all := slices.Concat(d.certificates.FormerUsers, added)
	d.certificates.FormerUsers = all[max(0, len(all)-formerUsersMax):]
	d.touched[recordKey{kind: recordCertificates}] = true
	d.accessChanged("restore", "cluster", fmt.Sprintf("no node may take the names of %d users that the old cluster has deleted", len(added)))
	return nil
}

// Protection is the part of an Init or a RaiseLevel with which a cluster with TLS begins feature level 9. It takes effect
// in the same entry, so that neither nodes nor known clients are refused in between. It is zero without TLS.
type Protection struct {
	// Nodes has the names of all nodes, sorted by node.
	Nodes []shardmap.NodeCertificate
	// Users are created. Their BaseRevision is 0.
	Users []PutUser
}

// check returns an error unless applyTo can apply all of p.
func (p Protection) check(s *State) error {
	isNew := make(map[string]bool)
	size := usersBytes(s)
	for _, u := range p.Users {
		if _, exists := s.User(u.Name); exists {
			return Stalef("the user %q has just been created: try again", u.Name)
		}
		if isNew[u.Name] || u.BaseRevision != 0 || len(u.Rules) > limits.UserBytesMax {
			return Invalidf("the user %q cannot be created", u.Name)
		}
		isNew[u.Name] = true
		size += len(u.Name) + len(u.Rules)
	}
	if len(s.Users)+len(p.Users) > limits.UsersMax || size > limits.UsersBytesMax {
		return Invalidf("%d more users would exceed the limit of %d users or %d bytes", len(p.Users), limits.UsersMax, limits.UsersBytesMax)
	}
	for _, n := range p.Nodes {
		if isNew[n.Name] {
			return Invalidf("%q cannot be the name of both a user and a node's certificate", n.Name)
		}
		if IsNameOfUser(s, n.Name) {
			return Stalef("the user %q has the name of a node's certificate", n.Name)
		}
	}
	return nil
}

// applyTo begins feature level 9.
func (p Protection) applyTo(d *draft) {
	// Earlier levels remember deleted users only in their events.
	for _, e := range d.Events {
		name, isDeletion := storedtext.DeletedUser(e.Kind, e.Subject)
		if isDeletion && !hasName(p.Nodes, name) {
			addFormerUser(d, name)
		}
	}
	for _, u := range p.Users {
		// The method check has ruled out all errors.
		_ = d.putUser(u)
	}
	if len(p.Nodes) > 0 {
		setNodeCertificates(d, p.Nodes)
	}
}

func (c NameCertificates) applyTo(d *draft) error {
	if !d.Has(protocol.Level9) {
		return Stalef("the names of certificates need feature level 9")
	}
	if n, exists := d.Node(c.Node); !exists || n.State == shardmap.NodeRemoved {
		return Invalidf("there is no node %d", phrase.Node(c.Node))
	}
	if err := CheckCertificateNames(&d.State, c.Names); err != nil {
		return err
	}
	if replaceCertificates(d, c.Node, c.Names) {
		d.addEvent("register", SubjectNode(c.Node), fmt.Sprintf("its certificates have the common names %q", c.Names))
	}
	return nil
}

// CheckCertificateNames returns an error if a node may not use certificates with these common names.
func CheckCertificateNames(s *State, names []string) error {
	if len(names) > namesOfNodeMax {
		return Invalidf("a node has %d names of certificates: want at most %d", len(names), namesOfNodeMax)
	}
	for _, name := range names {
		if IsNameOfUser(s, name) || slices.Contains(s.certificates.FormerUsers, shardmap.NameDigest(name)) {
			return Stalef("%q is or was the name of a user: give the node a certificate with another common name", name)
		}
	}
	return nil
}

// IsNameOfUser reports whether an existing user keeps nodes from using a name.
func IsNameOfUser(s *State, name string) bool {
	_, exists := s.User(name)
	return exists && name != defaultUser
}

// checkNameIsNoNode refuses a user with the name of a node's certificate.
func checkNameIsNoNode(s *State, name string) error {
	if name != defaultUser && hasName(s.certificates.Nodes, name) {
		return Stalef("%q is the common name of a node's certificate, which has all rights: choose another name for the user", name)
	}
	return nil
}

func hasName(nodes []shardmap.NodeCertificate, name string) bool {
	return slices.ContainsFunc(nodes, func(n shardmap.NodeCertificate) bool { return n.Name == name })
}

// LacksTLS reports whether the cluster is known to have no TLS. Below feature level 9, that is never known.
func LacksTLS(s *State) bool { return s.Has(protocol.Level9) && len(s.certificates.Nodes) == 0 }

// CertificateNamesOf returns the common names that a node has registered.
func CertificateNamesOf(s *State, node raft.NodeID) []string { return s.certificates.NamesOf(node) }

// replaceCertificates sets the names of a node, and reports whether they have changed.
func replaceCertificates(d *draft, node raft.NodeID, names []string) bool {
	if slices.Equal(d.certificates.NamesOf(node), names) {
		return false
	}
	all := slices.DeleteFunc(slices.Clone(d.certificates.Nodes), func(n shardmap.NodeCertificate) bool { return n.Node == node })
	for _, name := range names {
		all = append(all, shardmap.NodeCertificate{Node: node, Name: name})
	}
	slices.SortStableFunc(all, func(a, b shardmap.NodeCertificate) int { return cmp.Compare(a.Node, b.Node) })
	setNodeCertificates(d, all)
	return true
}

func setNodeCertificates(d *draft, all []shardmap.NodeCertificate) {
	if len(d.certificates.Nodes) == 0 {
		d.enforce(SetEnforced{On: true})
	}
	if len(all) == 0 {
		// A state that is read from its records has nil here.
		all = nil
	}
	d.certificates.Nodes = all
	d.touched[recordKey{kind: recordCertificates}] = true
	touchAccess(d)
}

// addFormerUser remembers a deleted user.
func addFormerUser(d *draft, name string) {
	digest, former := shardmap.NameDigest(name), d.certificates.FormerUsers
	if slices.Contains(former, digest) {
		return
	}
	former = former[max(0, len(former)+1-formerUsersMax):]
	d.certificates.FormerUsers = append(copyOnWrite(d, recordCertificates, former), digest)
	d.touched[recordKey{kind: recordCertificates}] = true
	touchAccess(d)
}

// Deletions returns when each deleted user was last deleted, in Unix milliseconds, as far as the events tell.
func Deletions(s *State) map[string]int64 {
	times := make(map[string]int64)
	for _, e := range s.Events {
		if name, isDeletion := storedtext.DeletedUser(e.Kind, e.Subject); isDeletion {
			times[name] = e.Time
		}
	}
	return times
}

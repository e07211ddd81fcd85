package shardmap

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// Access holds the users of a cluster. Only nodes receive it with the map, so it is empty for clients.
type Access struct {
	// Revision is the map revision of the last change to Access, or 0 if there was none.
	Revision uint64
	// Enforced is true if every certificate must belong to a node or a user.
	Enforced bool
	// Users holds the users that operators have created or changed.
	Users []User
	Certificates
}

// Equal reports whether a and b are equal. Comparing revisions is not enough, because a repair of the config group can
// correct users without changing the revision.
func (a *Access) Equal(b *Access) bool {
	return a.Revision == b.Revision && a.Enforced == b.Enforced && slices.Equal(a.Users, b.Users) &&
		slices.Equal(a.Nodes, b.Nodes) && slices.Equal(a.FormerUsers, b.FormerUsers)
}

// Certificates tells the certificates of nodes from those of users. It is empty below feature level 9.
type Certificates struct {
	// Nodes is sorted by node. It is empty without TLS.
	Nodes []NodeCertificate
	// FormerUsers has the NameDigest of each deleted user, oldest first. No node may take such a name.
	FormerUsers []uint64
}

// NodeCertificate says that a node uses a certificate with this common name.
type NodeCertificate struct {
	Node raft.NodeID
	Name string
}

// NamesOf returns the common names that a node has registered.
func (c *Certificates) NamesOf(node raft.NodeID) (names []string) {
	for _, n := range c.Nodes {
		if n.Node == node {
			names = append(names, n.Name)
		}
	}
	return names
}

// UnknownFormerUsers returns those of another cluster's former users that are neither former users nor nodes here.
func (c *Certificates) UnknownFormerUsers(digests []uint64) (unknown []uint64) {
	isKnown := make(map[uint64]bool)
	for _, digest := range c.FormerUsers {
		isKnown[digest] = true
	}
	for _, n := range c.Nodes {
		isKnown[NameDigest(n.Name)] = true
	}
	for _, digest := range digests {
		if !isKnown[digest] {
			isKnown[digest] = true
			unknown = append(unknown, digest)
		}
	}
	return unknown
}

// NameDigest returns the form in which the name of a deleted user is kept. It is stored, so it must not change.
func NameDigest(name string) uint64 {
	sum := sha256.Sum256([]byte(name))
	return binary.BigEndian.Uint64(sum[:])
}

// User is a user as it is stored.
type User struct {
	Name string
	// Rules holds one rule per line.
	Rules string
	// Revision is the map revision of the last change to this user.
	Revision uint64
}

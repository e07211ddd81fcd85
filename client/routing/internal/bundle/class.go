package bundle

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// Candidate describes a transaction that may become a member.
type Candidate struct {
	// Groups lists the groups of its keys, in ascending order and without duplicates.
	Groups []raft.GroupID
	// ClusterGroups is the number of all groups that hold data.
	ClusterGroups int
	// Ops is the number of its operations, and Bytes is the size of its request.
	Ops, Bytes int
	Deadline   time.Time
	// MustGoAlone is true if it only counts as load, for example because one of its shards is moving.
	MustGoAlone bool
}

// Limits of sizes. A larger candidate goes alone, and a full bundle is sent at once.
const (
	memberOpsMax   = 1 << 10
	memberBytesMax = 64 << 10
	bundleOpsMax   = 4 << 10
	bundleBytesMax = 256 << 10
)

// class is what the members of a bundle have in common.
type class struct {
	// groups is a hash of their groups. It is 0 for reads that use most groups.
	groups uint64
}

// classOf returns the class of a candidate. ok is false if a bundle would save it nothing.
func classOf(c *Candidate) (_ class, ok bool) {
	switch {
	case len(c.Groups) < 2 || c.Ops > memberOpsMax || c.Bytes > memberBytesMax:
		return class{}, false
	case 2*len(c.Groups) > c.ClusterGroups:
		return class{}, true
	}
	return class{groups: hashOf(c.Groups)}, true
}

// hashOf is FNV-1a, with a group in place of a byte. A collision only lets two classes share bundles.
func hashOf(groups []raft.GroupID) uint64 {
	hash := uint64(14695981039346656037)
	for _, g := range groups {
		hash = (hash ^ uint64(g)) * 1099511628211
	}
	return hash
}

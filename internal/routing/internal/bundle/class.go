package bundle

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// Candidate describes a transaction that may be merged with others into one transaction, a bundle, and so become one of its
// members. Only candidates of the same class are merged, and this file computes that class.
type Candidate struct {
	// Groups lists the groups of its keys, in ascending order and without duplicates.
	Groups []raft.GroupID
	// ClusterGroups is the number of all groups that hold data.
	ClusterGroups int
	// Ops is the number of its operations, and Bytes is the size of its request.
	Ops, Bytes int
	Deadline   time.Time
	// IsShared is true for a write whose locks do not exclude those of other such writes.
	IsShared bool
	// IsPipeline is true for a read that holds several commands of a Redis connection.
	IsPipeline bool
	// LockedKeys is empty for such a write, and for a read that takes no locks. The scheduler may reorder it.
	LockedKeys []Key
	// IsLockingRead is true for a read whose keys keep changing. The rules for writes apply to it.
	IsLockingRead bool
	// Results says which results of a write the caller needs.
	Results Results
	// MustGoAlone is true if it only counts as load, for example because one of its shards is moving.
	MustGoAlone bool
}

// Key identifies a key. Two keys with the same hash count as one, which only costs time.
type Key struct {
	Group raft.GroupID
	Hash  uint64
}

// Results says which versions a write need not return, or that it needs no results at all. It may end sooner without them.
type Results struct{ SkipsPutVersions, SkipsAllVersions, SkipsAll bool }

// Limits of sizes. A larger candidate goes alone, and a full bundle is sent at once.
const (
	MemberOpsMax   = 1 << 10
	memberBytesMax = 64 << 10
	bundleOpsMax   = 4 << 10
	bundleBytesMax = 256 << 10
	// writeWeight is how many times an operation of a write counts, because a bundle of writes keeps its keys locked.
	writeWeight = 4
)

// class is what the members of a bundle have in common: the groups that they use and, for writes, a hot key. A key is hot
// if several writes in progress use it, so that they would otherwise queue for its lock.
type class struct {
	// groups is a hash of their groups. It is 0 for reads that use most groups.
	groups   uint64
	isShared bool

	// The other fields are for writes and locking reads.
	hotKey Key
	// isHotElsewhere is true if another group has a hot key too.
	isHotElsewhere bool
	results        Results
	isLockingRead  bool
}

func (c *Candidate) takesLocks() bool { return len(c.LockedKeys) > 0 }

// weight is the number of operations that count towards the limits.
func (c *Candidate) weight() int {
	if c.takesLocks() {
		return writeWeight * c.Ops
	}
	return c.Ops
}

// mayGain reports whether a bundle could save a candidate any work. A transaction of one group is only one request.
func (c *Candidate) mayGain() bool {
	return len(c.Groups) > 1 && c.weight() <= MemberOpsMax && c.Bytes <= memberBytesMax
}

// classOfUnqueued returns the class of a read or a shared write, which do not queue for each other. A pipeline must not wait
// for a group that it does not need, because its connection would wait too.
func classOfUnqueued(c *Candidate) (result class) {
	if c.IsShared {
		result = class{isShared: true, results: c.Results}
	}
	if 2*len(c.Groups) <= c.ClusterGroups || c.IsShared || c.IsPipeline {
		result.groups = hashOf(c.Groups)
	}
	return result
}

// keyUsers counts the writes in progress that use each key.
type keyUsers map[Key]keyUse

type keyUse struct {
	users int
	// isHot stays true until no user is left. Otherwise the first calls after each bundle would go alone.
	isHot bool
}

// add counts a write, and returns its distinct keys in the order of their groups.
func (u keyUsers) add(keys []Key, usersMin int) []Key {
	slices.SortFunc(keys, func(a, b Key) int { return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Hash, b.Hash)) })
	keys = slices.Clone(slices.Compact(keys))
	for _, key := range keys {
		use := u[key]
		use.users++
		use.isHot = use.isHot || use.users >= usersMin
		u[key] = use
	}
	return keys
}

func (u keyUsers) remove(keys []Key) {
	for _, key := range keys {
		if use := u[key]; use.users > 1 {
			use.users--
			u[key] = use
		} else {
			delete(u, key)
		}
	}
}

// classOfWrite returns the class of a write, given the keys that add has returned for it. Its hot key is the most used one
// in the lowest group that has any. ok is false if there is none, or only in the highest group: that group decides the
// transaction, and takes no locks.
func (u keyUsers) classOfWrite(c *Candidate, keys []Key) (_ class, ok bool) {
	result := class{groups: hashOf(c.Groups), results: c.Results, isLockingRead: c.IsLockingRead}
	usersMax := 0
	for _, key := range keys {
		switch use := u[key]; {
		case !use.isHot:
		case usersMax > 0 && key.Group != result.hotKey.Group:
			result.isHotElsewhere = true
		case use.users > usersMax:
			result.hotKey, usersMax = key, use.users
		}
	}
	return result, usersMax > 0 && result.hotKey.Group != c.Groups[len(c.Groups)-1]
}

// hashOf is FNV-1a, with a group in place of a byte. A collision only lets two classes share bundles.
func hashOf(groups []raft.GroupID) uint64 {
	hash := uint64(14695981039346656037)
	for _, g := range groups {
		hash = (hash ^ uint64(g)) * 1099511628211
	}
	return hash
}

package raft

// NodeID identifies a process with its data directory. It never changes and is never reused. 0 means unknown.
type NodeID uint64

// GroupID identifies a Raft group and is never reused. 0 means unassigned.
type GroupID uint64

// ReplicaID identifies one member of a group and is never reused: a node that
// returns to a group gets a new replica. 0 means none.
type ReplicaID uint64

// Term is a Raft term (section 5.1). 0 is before the first term.
type Term uint64

// Index is a position in a group's log; the first entry has index 1.
type Index uint64

// ConfigGroup is the ID for a group that holds the configuration of a cluster, if there is such a group. The core treats
// it like any other. Package multiraft gives it priority; see its ReplicaSpec.Lazy.
const ConfigGroup GroupID = 1

// ReplicaKey identifies a replica within a node, for the stores and for
// multiraft.
type ReplicaKey struct {
	Group   GroupID
	Replica ReplicaID
}

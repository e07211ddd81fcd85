package shardmap

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// Map says which group serves each shard, as of a revision. It is never modified: a
// change makes a new one.
type Map struct {
	ClusterID string
	// Revision is the index in the config group's log of the last change to the map.
	Revision uint64
	Config   ConfigNum
	// Shards is indexed by ShardID.
	Shards []Assignment
	// Hash assigns keys to the shards; see the method Sharding.
	Hash Hash
	// Groups and Nodes are sorted by ID.
	Groups []Group
	Nodes  []Node
	// Level is the feature level of the cluster. 0 and 1 are the same.
	Level  uint32
	Access Access
	Holds  Holds
	// LostShards lists the shards that their groups lack after a recovery, until an operator remakes them. It is sorted.
	// Only nodes know it.
	LostShards []ShardID

	// The following fields are the cluster settings that nodes need.

	// GroupReplicas is the number of replicas that each group except the config group should have.
	GroupReplicas uint32
	// CopyRate limits how fast each node copies replicas and shards, in bytes per second. Zero selects the
	// defaults.
	CopyRate uint64
	// RightsTimeout is how long a node keeps serving users with limited rights while it cannot reach the config group.
	// Zero means forever.
	RightsTimeout time.Duration
	// MasterName is the name that Sentinel clients ask for. Empty means DefaultMasterName.
	MasterName string
	// VerifyEvery is the period of the background checks for damaged data. It is 0 if they are off.
	VerifyEvery time.Duration
	// ClusterName is the name that an operator has given the cluster. It is empty if there is none.
	ClusterName string
	// KeyspaceEvents is the setting notify-keyspace-events: the letters of Redis, or "none". It is empty if it was never set.
	KeyspaceEvents string
	// CopyMinRate is the rate below which no node slows its copies down for clients, in bytes per second. It is 0 if it is off.
	CopyMinRate uint64
}

// DefaultMasterName is the default of the setting master-name.
const DefaultMasterName = "mymaster"

// Assignment says which group serves a shard.
type Assignment struct {
	// Group is 0 if no group serves the shard yet.
	Group      raft.GroupID
	Generation Generation
}

// Group is a Raft group and where its replicas are.
type Group struct {
	ID      raft.GroupID
	Members []Member
	// Preferred is the node that should lead, or 0 for any node. It is only a hint.
	Preferred raft.NodeID
	// Epoch numbers the memberships of the group. This is the latest one that the controller knows.
	Epoch uint64
}

// Member is one replica of a group.
type Member struct {
	Replica raft.ReplicaID
	Node    raft.NodeID
	Learner bool
	// First is true if the replica was created with the group, and the group's membership has not changed since. Such a
	// replica starts with that membership. Any other replica starts empty.
	First bool
	// Gone is true if the group has made the replica a member, but the controller has withdrawn it. Its node may have
	// deleted the replica, and never starts it again.
	Gone bool
}

// Node is a registered node with its addresses.
type Node struct {
	ID    raft.NodeID
	Name  string
	Zone  string
	State NodeState
	// Addr is the gRPC address, as host:port.
	Addr       string
	GossipAddr string
	RespAddr   string
	HTTPAddr   string
	// OnProbation is true while the cluster avoids the node because of its failures.
	OnProbation bool
}

// NodeState is the state of a node as the controller has recorded it.
type NodeState uint8

// The states of a node. The controller observes whether a node is up or down. An operator decides that it is drained or
// removed.
const (
	NodeUp NodeState = iota
	NodeDraining
	NodeDown
	NodeRemoved
)

// String returns the word that JSON output and the API use.
func (s NodeState) String() string {
	switch s {
	case NodeUp:
		return "up"
	case NodeDraining:
		return "draining"
	case NodeDown:
		return "down"
	case NodeRemoved:
		return "removed"
	}
	return "unknown"
}

// Owner returns the shard of a key and its assignment. The group is 0 if no group serves the shard yet.
func (m *Map) Owner(key []byte) (ShardID, Assignment) {
	s := m.Sharding().Shard(key)
	return s, m.Shards[s]
}

// Group finds a group by ID.
func (m *Map) Group(id raft.GroupID) (Group, bool) {
	i, found := slices.BinarySearchFunc(m.Groups, id, func(g Group, id raft.GroupID) int { return cmp.Compare(g.ID, id) })
	if !found {
		return Group{}, false
	}
	return m.Groups[i], true
}

// Node finds a node by ID.
func (m *Map) Node(id raft.NodeID) (Node, bool) {
	i, found := slices.BinarySearchFunc(m.Nodes, id, func(n Node, id raft.NodeID) int { return cmp.Compare(n.ID, id) })
	if !found {
		return Node{}, false
	}
	return m.Nodes[i], true
}

package clusterview

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// View answers questions about the cluster from the node's shard map and pings. It never waits, and may be out of date.
type View struct {
	// Identity returns the node's identity, or false if the node is not registered yet.
	Identity func() (shardctrler.Identity, bool)
	// Map returns the latest shard map, or nil if there is none yet.
	Map   func() *shardmap.Map
	Pings Pings
}

// Pings is the part of transport.Transport that says which nodes respond.
type Pings interface {
	Alive(raft.NodeID) bool
	Silent(raft.NodeID) bool
}

// Self returns the ID of this node, or 0 if it is not registered yet.
func (v *View) Self() raft.NodeID {
	id, _ := v.Identity()
	return id.Node
}

// IDs returns the IDs of the cluster and of this node. They are zero if the node is not registered yet.
func (v *View) IDs() (cluster string, self raft.NodeID) {
	id, _ := v.Identity()
	return id.ClusterID, id.Node
}

// Address returns a node's gRPC address, or "" if it is unknown.
func (v *View) Address(id raft.NodeID) string {
	if m := v.Map(); m != nil {
		if node, ok := m.Node(id); ok {
			return node.Addr
		}
	}
	return ""
}

// Name returns the name of a node, or "" if the node is unknown.
func (v *View) Name(id uint64) string {
	m := v.Map()
	if m == nil {
		return ""
	}
	n, _ := m.Node(raft.NodeID(id))
	return n.Name
}

// HasQuorum reports whether a majority of a group's voters is on live nodes. It returns true if the
// group is unknown. If the group has no replica here, voters that this node does not ping count as alive.
// The host's callbacks may call HasQuorum, so it must not wait for the host. It uses the map and the transport.
func (v *View) HasQuorum(id raft.GroupID) bool {
	m := v.Map()
	if m == nil {
		return true
	}
	group, ok := m.Group(id)
	if !ok {
		return true
	}
	self := v.Self()
	voters, alive := 0, 0
	hasLocalReplica := slices.ContainsFunc(group.Members, func(m shardmap.Member) bool { return m.Node == self })
	for _, member := range group.Members {
		if member.Learner {
			continue
		}
		voters++
		if member.Node == self || v.Pings.Alive(member.Node) {
			alive++
		} else if !hasLocalReplica && !v.Pings.Silent(member.Node) {
			alive++
		}
	}
	return voters == 0 || alive > voters/2
}

// IsMostlyDown reports whether the map lists at least half of a group's voters as down. In a large cluster, the map
// may be a node's only way to know this, because the node pings only a few others.
func (v *View) IsMostlyDown(id raft.GroupID) bool {
	m := v.Map()
	if m == nil {
		return false
	}
	group, _ := m.Group(id)
	voters, down := 0, 0
	for _, member := range group.Members {
		if member.Learner {
			continue
		}
		voters++
		if node, _ := m.Node(member.Node); node.State == shardmap.NodeDown {
			down++
		}
	}
	return down > 0 && 2*down >= voters
}

// IsAlone reports whether the node reaches no other node of its cluster.
func (v *View) IsAlone() bool {
	self := v.Self()
	m := v.Map()
	return m == nil || !slices.ContainsFunc(m.Nodes, func(other shardmap.Node) bool { return other.ID != self && v.Pings.Alive(other.ID) })
}

// OnProbation reports whether the map says that this node has failed so often that others should lead its groups.
func (v *View) OnProbation(self raft.NodeID) bool {
	m := v.Map()
	if m == nil {
		return false
	}
	node, known := m.Node(self)
	return known && node.OnProbation
}

// IsMoveHeld reports whether the map says that the shard move with the given ID is paused.
func (v *View) IsMoveHeld(id uint64) bool {
	m := v.Map()
	return m != nil && m.Holds.HasMove(id)
}

// IsReplicaHeld reports whether the map says that the snapshot for a learner is paused.
func (v *View) IsReplicaHeld(key raft.ReplicaKey) bool {
	m := v.Map()
	return m != nil && m.Holds.HasReplica(key)
}

// VotersWanted returns how many voters a group of data should have, or 0 before there is a map.
func (v *View) VotersWanted() int {
	if m := v.Map(); m != nil {
		return int(m.GroupReplicas)
	}
	return 0
}

// OtherNodes returns the nodes with a replica of a group, except this one.
func (v *View) OtherNodes(id raft.GroupID) (nodes []raft.NodeID) {
	m, self := v.Map(), v.Self()
	if m == nil {
		return nil
	}
	group, _ := m.Group(id)
	for _, member := range group.Members {
		if member.Node != self {
			nodes = append(nodes, member.Node)
		}
	}
	return nodes
}

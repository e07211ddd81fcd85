package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// writtenBytesOf estimates how much disk space the target of a move has used so far, given the size of the shard on the
// source's disks. It returns 0 if that is unknown.
func writtenBytesOf(o *topology.Observed, id topology.OperationID, storedBytes int64) int64 {
	i, ok := slices.BinarySearchFunc(o.Imports, id, func(m topology.ObservedImport, id topology.OperationID) int { return cmp.Compare(m.Move, id) })
	if !ok || o.Imports[i].TotalBytes <= 0 {
		return 0
	}
	share := float64(o.Imports[i].ReceivedBytes) / float64(o.Imports[i].TotalBytes)
	return int64(min(share, 1) * float64(storedBytes))
}

// observedNodeOf returns what is observed of a node. A node that is not observed counts as neither alive nor silent.
func observedNodeOf(o *topology.Observed, id raft.NodeID) topology.ObservedNode {
	i, ok := slices.BinarySearchFunc(o.Nodes, id, func(n topology.ObservedNode, id raft.NodeID) int { return cmp.Compare(n.ID, id) })
	if !ok {
		return topology.ObservedNode{ID: id}
	}
	return o.Nodes[i]
}

func splitMembers(members []topology.ObservedMember) (voters, learners []topology.ObservedMember) {
	for _, m := range members {
		if m.Learner {
			learners = append(learners, m)
		} else {
			voters = append(voters, m)
		}
	}
	slices.SortFunc(learners, func(a, b topology.ObservedMember) int { return cmp.Compare(a.Replica, b.Replica) })
	return voters, learners
}

// atLevel returns the observation without the fields that a scene cannot store at the cluster's feature level. The
// planner must not use those fields, or a replay would decide differently.
func atLevel(o topology.Observed, s *topology.State) topology.Observed {
	if s.Has(protocol.Level5) {
		return o
	}
	o.Groups = slices.Clone(o.Groups)
	for i, g := range o.Groups {
		o.Groups[i] = withoutDamage(g)
	}
	o.ZonesArriving = false
	o.Nodes = slices.Clone(o.Nodes)
	for i := range o.Nodes {
		o.Nodes[i].Millicores = 0
	}
	if s.Has(protocol.Level4) {
		return o
	}
	o.Steady = 0
	for i := range o.Nodes {
		o.Nodes[i].Cores, o.Nodes[i].Disk = 0, topology.Disk{}
	}
	for i := range o.Groups {
		o.Groups[i].Cooling, o.Groups[i].Size = false, topology.GroupSize{}
	}
	return o
}

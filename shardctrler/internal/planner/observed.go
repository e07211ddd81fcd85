package planner

import (
	"cmp"
	"slices"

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

package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Absence describes a node that is down.
type Absence struct {
	Node raft.NodeID
	// Since is when the node fell silent, in Unix milliseconds.
	Since int64
	// ReplacedAt is when the planner will replace the node's replicas if it is still down, or 0 if the planner will
	// not.
	ReplacedAt int64
}

// Absences returns the nodes that are down.
func (s *State) Absences() (absences []Absence) {
	willReplace := !s.tooManyDown()
	for _, n := range s.Nodes {
		if n.State != shardmap.NodeDown {
			continue
		}
		a := Absence{Node: n.ID, Since: n.Since - DownAfter.Milliseconds()}
		if willReplace && s.hasSpareNode(n.ID) {
			m, _ := find(s.maintenances, n.ID)
			a.ReplacedAt = max(m.until, a.Since+s.allowedSilence(n).Milliseconds())
		}
		absences = append(absences, a)
	}
	return absences
}

// hasSpareNode reports whether one of a node's groups could get a replica on another node that is up.
func (s *State) hasSpareNode(id raft.NodeID) bool {
	return slices.ContainsFunc(s.Groups, func(g Group) bool {
		return hasMember(g, id) && slices.ContainsFunc(s.Nodes, func(n Node) bool { return n.State == shardmap.NodeUp && !hasMember(g, n.ID) })
	})
}

// hasMember reports whether a group has a replica on a node.
func hasMember(g Group, id raft.NodeID) bool {
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == id })
}

// tooManyDown reports whether more than a third of the nodes, and at least two, are down. They then probably share a
// cause, such as the network, so nothing is replaced. An operator can remove nodes that are permanently lost.
//
// A node that is down and holds no data is left out of the count. Its replicas have already been replaced, and such old
// failures must not add up to the limit. A replica of the config group is not counted as data, because it stays until
// another node is free to take it. A node in maintenance counts as up, because the cause of its absence is known.
func (s *State) tooManyDown() bool {
	down, others := 0, 0
	for _, n := range s.Nodes {
		switch {
		case n.State == shardmap.NodeRemoved:
		case n.State != shardmap.NodeDown || s.maintenances.has(n.ID):
			others++
		case s.holdsData(n.ID):
			down++
		}
	}
	all := down + others
	return down > max(1, all/3)
}

// holdsData reports whether a node has a replica of a group other than the config group.
func (s *State) holdsData(id raft.NodeID) bool {
	return slices.ContainsFunc(s.Groups, func(g Group) bool { return g.ID != raft.ConfigGroup && hasMember(g, id) })
}

package topology

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// DownAfter is how long a node must be silent to count as down.
const DownAfter = 5 * time.Second

// OutageWait returns how long a node may be silent before its replicas are replaced, while [TooManyDown] is true.
func OutageWait(p Policy) time.Duration { return outageWaitFactor * ReplaceAfter(p) }

// outageWaitFactor makes that an hour by default. A shared cause often ends sooner, and the repair may copy all data.
const outageWaitFactor = 12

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
	willReplace := !TooManyDown(s)
	for _, n := range s.Nodes {
		if n.State != shardmap.NodeDown {
			continue
		}
		a := Absence{Node: n.ID, Since: n.Since - DownAfter.Milliseconds()}
		if willReplace && s.hasSpareNode(n.ID) {
			m, _ := Find(s.maintenances, n.ID)
			a.ReplacedAt = max(m.Until, a.Since+AllowedSilence(s, n).Milliseconds())
		}
		absences = append(absences, a)
	}
	return absences
}

// hasSpareNode reports whether one of a node's groups could get a replica on another node that is up.
func (s *State) hasSpareNode(id raft.NodeID) bool {
	return slices.ContainsFunc(s.Groups, func(g Group) bool {
		return HasMember(g, id) && slices.ContainsFunc(s.Nodes, func(n Node) bool { return n.State == shardmap.NodeUp && !HasMember(g, n.ID) })
	})
}

// HasMember reports whether a group has a replica on a node.
func HasMember(g Group, id raft.NodeID) bool {
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == id })
}

// TooManyDown reports whether more than a third of the nodes, and at least two, are down. They then probably share a
// cause, such as the network, so they are replaced only after [OutageWait], or when an operator removes them.
//
// A node that is down and holds no data is left out of the count. Its replicas have already been replaced, and such old
// failures must not add up to the limit. A replica of the config group is not counted as data, because it stays until
// another node is free to take it. A node in maintenance counts as up, because the cause of its absence is known.
func TooManyDown(s *State) bool {
	down, others := 0, 0
	for _, n := range s.Nodes {
		switch {
		case n.State == shardmap.NodeRemoved:
		case n.State != shardmap.NodeDown || s.maintenances.Has(n.ID):
			others++
		case HoldsData(s, n.ID):
			down++
		}
	}
	all := down + others
	return down > max(1, all/3)
}

// HoldsData reports whether a node has a replica of a group other than the config group.
func HoldsData(s *State, id raft.NodeID) bool {
	return slices.ContainsFunc(s.Groups, func(g Group) bool { return g.ID != raft.ConfigGroup && HasMember(g, id) })
}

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
func (p Policy) OutageWait() time.Duration {
	// Init accepts a replace-after for which the product would overflow.
	return max(ReplaceAfter(p), outageWaitFactor*min(ReplaceAfter(p), replaceAfterMax))
}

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
	tooManyDown := s.TooManyDown()
	for _, n := range s.Nodes {
		if n.State != shardmap.NodeDown {
			continue
		}
		a := Absence{Node: n.ID, Since: n.Since - DownAfter.Milliseconds()}
		if slices.ContainsFunc(s.Groups, func(g Group) bool { return g.HasMember(n.ID) && s.canReplaceMember(g) }) {
			allowed := AllowedSilence(s, n)
			m, inMaintenance := Find(s.Maintenances, n.ID)
			if tooManyDown || (inMaintenance && s.tooManyDownAfter(m)) {
				allowed = s.Policy.OutageWait()
			}
			a.ReplacedAt = max(m.Until, a.Since+allowed.Milliseconds())
		}
		absences = append(absences, a)
	}
	return absences
}

// tooManyDownAfter returns what TooManyDown will when a maintenance ends, if no node returns.
func (s *State) tooManyDownAfter(ended Maintenance) bool {
	later := *s
	later.Maintenances = Without(s.Maintenances, func(m Maintenance) bool { return m.Until <= ended.Until })
	return later.TooManyDown()
}

// canReplaceMember reports whether a group has a majority and room for a learner, and another node that is up could take it.
func (s *State) canReplaceMember(g Group) bool {
	voters, present := 0, 0
	for _, m := range g.Members {
		if m.Learner {
			continue
		}
		voters++
		if n, _ := s.Node(m.Node); n.State == shardmap.NodeUp || n.State == shardmap.NodeDraining {
			present++
		}
	}
	isSpare := func(n Node) bool {
		return n.State == shardmap.NodeUp && !slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == n.ID && !m.Learner })
	}
	return 2*present > voters && min(voters, int(s.Policy.Replicas)) < MembersMax(s) && slices.ContainsFunc(s.Nodes, isSpare)
}

// HasMember reports whether a group has a replica on a node.
func (g Group) HasMember(id raft.NodeID) bool {
	return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == id })
}

// TooManyDown reports whether more than a third of the nodes, and at least two, are down. They then probably share a
// cause, such as the network, so they are replaced only after [OutageWait], or when an operator removes them.
//
// A node that is down and holds no data is left out of the count. Its replicas have already been replaced, and such old
// failures must not add up to the limit. A replica of the config group is not counted as data, because it stays until
// another node is free to take it. A node in maintenance counts as up, because the cause of its absence is known.
func (s *State) TooManyDown() bool {
	down, others := 0, 0
	for _, n := range s.Nodes {
		switch {
		case n.State == shardmap.NodeRemoved:
		case n.State != shardmap.NodeDown || s.Maintenances.Has(n.ID):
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
	return slices.ContainsFunc(s.Groups, func(g Group) bool { return g.ID != raft.ConfigGroup && g.HasMember(id) })
}

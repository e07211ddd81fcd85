package topology

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// This file tracks how long each node and group has been near its processor limit, which is called its strain. The planner
// uses that to move leaders and shards only for a lasting overload, and to give no work back too soon. A node or group is
// hot once it has been near its limit for LoadSettleTime. Afterwards it rests: it gets no work back for RestTime.

// LoadSettleTime is how long three conditions must have held before load is balanced: the leaders have measured
// their loads, no shard of the groups concerned has moved, and the node or group has been overloaded.
const LoadSettleTime = 30 * time.Second

// RestTime is how long a node or a group that was hot gets no work back, because the load may return.
const RestTime = 10 * time.Minute

// CriticalSettleTime replaces LoadSettleTime for the leaders of a node above critical. A node measures its processor time
// every ten seconds, so this takes two measurements.
const CriticalSettleTime = 15 * time.Second

// Strain says how long a node or a group has been overloaded, and how long it is still spared from new work.
type Strain struct {
	// Over is how long it has been near its limit.
	Over time.Duration
	// Rest is what is left of RestTime since it was last hot.
	Rest time.Duration
}

// IsHot reports whether the node or group has been near its limit for LoadSettleTime.
func (s Strain) IsHot() bool { return s.Over >= LoadSettleTime }

// IsCritical reports whether a node with the given utilization should shed leaders even before it is hot.
func (s Strain) IsCritical(utilization float64) bool {
	return s.Over >= CriticalSettleTime && utilization > Critical
}

// after returns the strain after some time at the given utilization.
func (s Strain) after(elapsed time.Duration, utilization float64) Strain {
	next := Strain{Rest: max(0, s.Rest-elapsed)}
	if utilization >= NearLimit || (s.Over > 0 && utilization >= StillNearLimit) {
		next.Over = s.Over + elapsed
	}
	if next.IsHot() {
		next.Rest = RestTime
	}
	return next
}

// NodeStrain is the strain of a node.
type NodeStrain struct {
	ID raft.NodeID
	Strain
}

// GroupStrain is the strain of a group, with its work and its leader.
type GroupStrain struct {
	ID raft.GroupID
	Strain
	// Work is the last known total of the group's shards. A new leader reports none at first.
	Work ReplicaWork
	// Leader is the last known leader. If it took over less than LoadSettleTime ago, formerLeader is the one before, and
	// ledFor is the time since. The figures of both nodes are then outdated.
	Leader, FormerLeader raft.NodeID
	ledFor               time.Duration
	// Settling is what is left of LoadSettleTime since a move into the group or out of it last ran. hasMove is true if one
	// runs now. Both are zero below feature level 8, where a decision does not store them.
	Settling time.Duration
	hasMove  bool
}

// Strains is what the planner knows of earlier loads. Its lists are sorted by ID, and are never
// modified. Unlike the loads of shards, it is stored with every plan.
type Strains struct {
	nodes  []NodeStrain
	groups []GroupStrain
	// ShedAt is the size that the cluster had when a leader last left a hot node. While the cluster has that size, the
	// planner moves no shards to even out the bytes that nodes lead.
	ShedAt ClusterSize
}

// ClusterSize counts the nodes and the groups.
type ClusterSize struct{ nodes, groups uint64 }

// ClusterSizeOf returns the present size of the cluster.
func ClusterSizeOf(s *State) ClusterSize {
	return ClusterSize{uint64(len(s.Nodes)), uint64(len(s.Groups))}
}

// Node returns the strain of a node.
func (s Strains) Node(id raft.NodeID) NodeStrain {
	if i, ok := slices.BinarySearchFunc(s.nodes, id, func(n NodeStrain, id raft.NodeID) int { return cmp.Compare(n.ID, id) }); ok {
		return s.nodes[i]
	}
	return NodeStrain{ID: id}
}

// Group returns the strain of a group.
func (s Strains) Group(id raft.GroupID) GroupStrain {
	if i, ok := slices.BinarySearchFunc(s.groups, id, func(g GroupStrain, id raft.GroupID) int { return cmp.Compare(g.ID, id) }); ok {
		return s.groups[i]
	}
	return GroupStrain{ID: id}
}

// LongestRest returns the time until all nodes and groups that are not near their limit take work again.
func (s Strains) LongestRest() (longest time.Duration) {
	for _, n := range s.nodes {
		if n.Over == 0 {
			longest = max(longest, n.Rest)
		}
	}
	for _, g := range s.groups {
		if g.Over == 0 {
			longest = max(longest, g.Rest)
		}
	}
	return longest
}

// EndSettling makes an observation look as if no move had run for LoadSettleTime.
func (o *Observed) EndSettling() {
	o.Strains.groups = slices.Clone(o.Strains.groups)
	for i := range o.Strains.groups {
		o.Strains.groups[i].Settling, o.Strains.groups[i].hasMove = 0, false
	}
}

// TrackLoads records in an observation how long its loads have lasted. It continues an earlier observation, which may be
// empty.
func TrackLoads(s *State, o *Observed, earlier Observed, elapsed time.Duration) {
	givingGroups, takingGroups, givingNodes := make(map[raft.GroupID]bool), make(map[raft.GroupID]bool), make(map[raft.NodeID]bool)
	for _, m := range s.MovesUnderWay() {
		// A move that stands still changes no load, and may never end.
		if !m.Stalled && !s.Holds.HasMove(m.ID) {
			givingGroups[m.From], takingGroups[m.To] = true, true
		}
	}
	o.Strains = Strains{ShedAt: earlier.Strains.ShedAt}
	if len(earlier.Nodes) == 0 {
		o.Strains.ShedAt = storedShedAt(s)
	}
	for _, g := range s.DataGroups() {
		observed, _ := o.Group(g.ID)
		next := earlier.Strains.Group(g.ID).afterReport(s, observed, elapsed)
		if earlier.Strains.Node(next.FormerLeader).Rest > 0 || earlier.Strains.isShedding(g.ID, g.Preferred) {
			o.Strains.ShedAt = ClusterSizeOf(s)
		}
		next.settle(givingGroups[g.ID] || takingGroups[g.ID], elapsed)
		// The overload so far has justified this move. Further moves must wait until it has lasted longer.
		if givingGroups[g.ID] {
			next.Over = min(next.Over, LoadSettleTime)
			givingNodes[next.Leader] = true
		}
		o.Strains.groups = append(o.Strains.groups, next)
	}
	for _, n := range o.Nodes {
		utilization := n.Processors().Utilization()
		next := earlier.Strains.Node(n.ID).after(elapsed, utilization)
		if next.IsCritical(utilization) {
			next.Rest = RestTime
		}
		if givingNodes[n.ID] {
			next.Over = min(next.Over, LoadSettleTime)
		}
		o.Strains.nodes = append(o.Strains.nodes, NodeStrain{n.ID, next})
	}
}

// isShedding reports whether a preferred leader takes a group from a node that is or was hot.
func (s Strains) isShedding(id raft.GroupID, preferred raft.NodeID) bool {
	leader := s.Group(id).Leader
	return leader != preferred && s.Node(leader).Rest > 0
}

// storedShedAt returns shedAt as the last stored plan has left it. A new leader of the config group continues from there.
func storedShedAt(s *State) ClusterSize {
	for _, d := range slices.Backward(s.Decisions) {
		if d.Order != nil {
			continue
		}
		inputs, err := DecodeInputs(d.Inputs)
		if err != nil {
			continue
		}
		for _, o := range d.Planned {
			if b, ok := o.Body.(SetPreferred); ok && inputs.Observed.Strains.isShedding(b.Group, b.Node) {
				return ClusterSizeOf(inputs.State)
			}
		}
		return inputs.Observed.Strains.ShedAt
	}
	return ClusterSize{}
}

// firstMeasurement is how long a new leader must have measured until its figures replace those of the old one.
const firstMeasurement = 5 * time.Second

func (g GroupStrain) afterReport(s *State, observed ObservedGroup, elapsed time.Duration) GroupStrain {
	if observed.Measured >= firstMeasurement {
		g.Work = ReplicaWork{}
		for _, l := range ServedShardLoads(s.Shards, g.ID, observed.Loads) {
			g.Work.add(l.Work())
		}
	}
	g.Strain = g.after(elapsed, g.Work.InGroup().Utilization())
	g.ledFor = min(g.ledFor+elapsed, LoadSettleTime)
	if observed.Leader != 0 && observed.Leader != g.Leader {
		g.Leader, g.FormerLeader, g.ledFor = observed.Leader, g.Leader, 0
	}
	if g.ledFor == LoadSettleTime {
		g.FormerLeader = 0
	}
	return g
}

// settle lets some time pass. A move that has ended in it counts as having ended just now.
func (g *GroupStrain) settle(hasMove bool, elapsed time.Duration) {
	g.Settling = max(0, g.Settling-elapsed)
	if hasMove || g.hasMove {
		g.Settling = LoadSettleTime
	}
	g.hasMove = hasMove
}

// settling writes or reads the part of the strains that feature level 8 adds.
func (c *codec) settling(s *Strains) {
	for i := range s.groups {
		c.fields(&s.groups[i].Settling, &s.groups[i].hasMove)
	}
}

func (c *codec) strains(s *Strains) {
	c.fields(&s.ShedAt.nodes, &s.ShedAt.groups)
	codeList(c, &s.nodes, func(n *NodeStrain) { c.fields(&n.ID, &n.Over, &n.Rest) })
	codeList(c, &s.groups, func(g *GroupStrain) {
		c.fields(&g.ID, &g.Over, &g.Rest, &g.Work.AtLeader, &g.Work.AtFollower, &g.Leader, &g.FormerLeader, &g.ledFor)
	})
}

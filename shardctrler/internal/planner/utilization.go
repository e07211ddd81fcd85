package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// comfortable is the utilization to which the planner brings an overloaded node or group, and up to which others take work.
const comfortable = 0.70

// underratingMax is the factor by which the real processor time of requests may exceed the estimate. The estimate for small
// requests is a fixed cost, which is right only if they come in large batches.
const underratingMax = 10

// loadModel predicts the utilization of nodes and groups: the processor time that they use, as a fraction of their limit.
// The planner updates it with each move of a leader or a shard that it plans. Times are in microseconds a second.
type loadModel struct {
	nodes map[raft.NodeID]*nodeLoad
	// groups is sorted by ID.
	groups []*groupLoad
}

type nodeLoad struct {
	topology.NodeStrain
	topology.Budget
	// replicas has the groups with a replica on the node, sorted by ID.
	replicas []*groupLoad
	// isSettling is true if the node gains or loses a leadership, and its figures do not show that yet.
	isSettling bool
	// unexplained is the measured time beyond the work of the replicas. It is other work, or their costs are too low.
	unexplained int64
	// hiddenGain is the hidden time of the leaderships that the node gains, less that of those that it loses.
	hiddenGain int64
}

type groupLoad struct {
	topology.GroupStrain
	topology.Budget
	nodes []raft.NodeID
	// hidden is the part of its leader's unexplained time (see nodeLoad) that may move with the leadership.
	hidden int64
}

// targetLimit returns the utilization up to which another group takes shards of this one. Reads can run on several cores,
// so all groups may be above groupLimit. One with half the work is then still a better place.
func (g *groupLoad) targetLimit() float64 { return max(comfortable, g.Utilization()/2) }

// share returns what some work in the group takes on a node.
func (g *groupLoad) share(w topology.ReplicaWork, node raft.NodeID) int64 {
	switch {
	case node == g.Leader:
		return w.AtLeader
	case slices.Contains(g.nodes, node):
		return w.AtFollower
	}
	return 0
}

func (view *clusterView) newLoadModel() *loadModel {
	m, strains := &loadModel{nodes: make(map[raft.NodeID]*nodeLoad, len(view.observed.Nodes))}, view.observed.Strains
	for _, n := range view.observed.Nodes {
		m.nodes[n.ID] = &nodeLoad{NodeStrain: strains.Node(n.ID), Budget: n.Processors()}
	}
	for _, group := range view.state.DataGroups() {
		g := &groupLoad{GroupStrain: strains.Group(group.ID), nodes: view.groupUse(group.ID).nodes}
		g.Budget = g.Work.InGroup()
		m.groups = append(m.groups, g)
		for _, id := range g.nodes {
			m.node(id).replicas = append(m.node(id).replicas, g)
		}
	}
	for _, n := range m.nodes {
		n.findHiddenWork()
	}
	for _, g := range m.groups {
		group, _ := view.state.Group(g.ID)
		if g.FormerLeader != 0 {
			// Be cautious: count the work on both nodes.
			m.node(g.Leader).Used += g.Work.OfLeading()
			m.node(g.Leader).hiddenGain += g.hidden
			m.node(g.Leader).isSettling, m.node(g.FormerLeader).isSettling = true, true
		}
		if group.Preferred != g.Leader && slices.Contains(view.leaderCandidates(group), group.Preferred) {
			m.node(g.Leader).isSettling, m.node(group.Preferred).isSettling = true, true
			m.moveLeader(g, group.Preferred)
		}
	}
	return m
}

// findHiddenWork divides the node's unexplained time among its replicas, in proportion to their work. It changes only the
// node, and the groups that it led while it was measured.
func (n *nodeLoad) findHiddenWork() {
	var explained int64
	var led []*groupLoad
	for _, g := range n.replicas {
		explained += g.Work.AtFollower
		if cmp.Or(g.FormerLeader, g.Leader) == n.ID {
			explained += g.Work.OfLeading()
			led = append(led, g)
		}
	}
	n.unexplained = max(0, n.Used-explained)
	ratio := min(underratingMax-1, float64(n.unexplained)/float64(max(1, explained)))
	for _, g := range led {
		g.hidden = int64(ratio * float64(g.Work.OfLeading()))
	}
}

// node returns the load of a node, and creates it if the node is not observed.
func (m *loadModel) node(id raft.NodeID) *nodeLoad {
	if m.nodes[id] == nil {
		m.nodes[id] = &nodeLoad{NodeStrain: topology.NodeStrain{ID: id}, Budget: topology.Budget{Limit: topology.Core}}
	}
	return m.nodes[id]
}

// group returns the load of a group, which is 0 unless it is a data group.
func (m *loadModel) group(id raft.GroupID) *groupLoad {
	if i, ok := slices.BinarySearchFunc(m.groups, id, func(g *groupLoad, id raft.GroupID) int { return cmp.Compare(g.ID, id) }); ok {
		return m.groups[i]
	}
	return new(groupLoad)
}

func (m *loadModel) moveLeader(g *groupLoad, to raft.NodeID) {
	giver, taker := m.node(g.Leader), m.node(to)
	giver.Used -= g.Work.OfLeading()
	taker.Used += g.Work.OfLeading()
	giver.hiddenGain -= g.hidden
	taker.hiddenGain += g.hidden
	g.Leader = to
}

func (m *loadModel) moveShard(w topology.ReplicaWork, from, to *groupLoad) {
	from.Used -= w.AtLeader
	to.Used += w.AtLeader
	for _, id := range from.nodes {
		m.node(id).Used -= from.share(w, id)
	}
	for _, id := range to.nodes {
		m.node(id).Used += to.share(w, id)
	}
}

// relieves reports whether moves between two groups take work off a group or a node that is overloaded, or was in the last
// topology.RestTime. It uses no loads of shards, because most plans do not store them.
func (m *loadModel) relieves(fromID, toID raft.GroupID) bool {
	from, to := m.group(fromID), m.group(toID)
	return from.Rest > 0 || slices.ContainsFunc(from.nodes, func(id raft.NodeID) bool {
		return m.node(id).Rest > 0 && to.share(from.Work, id) < from.share(from.Work, id)
	})
}

// expectShard counts the work that a shard will bring. Its source keeps the work too, because the move may never end. A
// sign of -1 takes that back.
func (m *loadModel) expectShard(w topology.ReplicaWork, from, to *groupLoad, sign int64) {
	to.Used += sign * w.AtLeader
	for _, id := range to.nodes {
		m.node(id).Used += sign * max(0, to.share(w, id)-from.share(w, id))
	}
}

// peakAfterMove returns the highest utilization among the nodes that the move of a shard would give more work. The target's
// leader always counts, because another group on the same node helps only if the node has processors to spare.
func (m *loadModel) peakAfterMove(w topology.ReplicaWork, from, to *groupLoad) (peak float64) {
	for _, id := range to.nodes {
		if more := to.share(w, id) - from.share(w, id); more > 0 || id == to.Leader {
			peak = max(peak, m.node(id).With(more))
		}
	}
	return peak
}

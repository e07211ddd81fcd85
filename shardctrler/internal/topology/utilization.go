package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/cost"
	"github.com/flotilla-kv/flotilla/raft"
)

// The utilization of a node or a group is the fraction of its limit that it uses. The gaps between these thresholds keep
// work from moving back and forth.
const (
	// A node or a group is near its limit from nearLimit on, and until it falls below stillNearLimit.
	nearLimit      = 0.80
	stillNearLimit = 0.75
	// Above critical, requests queue for the processors. Leaders then leave sooner, and smaller reliefs pay.
	critical = 0.90
	// comfortable is the utilization that a relief aims at, and up to which others take work.
	comfortable = 0.70
)

const (
	// core is the processor time of one core, in microseconds a second.
	core = 1_000_000
	// groupLimit is one core, because a replica applies its log in one goroutine at a time.
	groupLimit = core
	// coresMax limits reported figures, so that no sum overflows.
	coresMax = 1 << 16
	// underratingMax is how many times their cost requests may really take. Small ones have a fixed cost, which fits large
	// batches.
	underratingMax = 10
)

// budget is the processor time of a node or a group, in microseconds a second.
type budget struct{ used, limit int64 }

func (b budget) utilization() float64 { return b.with(0) }

// with returns the utilization with some more processor time.
func (b budget) with(micros int64) float64 { return float64(b.used+micros) / float64(max(1, b.limit)) }

// room returns the processor time that is left up to a utilization. It may be negative.
func (b budget) room(utilization float64) int64 { return int64(utilization*float64(b.limit)) - b.used }

func processorsOf(n ObservedNode) budget {
	b := budget{limit: int64(min(n.coresForLoad(), coresMax) * core)}
	if n.Alive {
		b.used = int64(min(n.busyMillicores, 1000*coresMax)) * (core / 1000)
	}
	return b
}

// replicaWork is the processor time that follows a shard or a group when it moves, in microseconds a second. It omits the reads
// at followers, which follow the connections of clients.
type replicaWork struct {
	atLeader int64
	// atFollower is what the writes take at each follower.
	atFollower int64
}

func workOf(l ShardLoad) replicaWork {
	atLeader := min(l.cost()-l.followerCost, coresMax*core)
	writtenBytes := l.Bytes / max(1, l.Reads+l.Writes) * l.Writes
	return replicaWork{int64(atLeader), int64(min(atLeader, cost.Micros(l.Writes, writtenBytes, 0)))}
}

func (w *replicaWork) add(other replicaWork) {
	w.atLeader += other.atLeader
	w.atFollower += other.atFollower
}

// ofLeading returns the part that moves with the leadership.
func (w replicaWork) ofLeading() int64 { return w.atLeader - w.atFollower }

func (w replicaWork) inGroup() budget { return budget{w.atLeader, groupLimit} }

// loadModel predicts the utilization of nodes and groups. The planner updates it with each step that it plans.
type loadModel struct {
	nodes map[raft.NodeID]*nodeLoad
	// groups is sorted by ID.
	groups []*groupLoad
}

type nodeLoad struct {
	nodeStrain
	budget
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
	groupStrain
	budget
	nodes []raft.NodeID
	// hidden is the part of its leader's unexplained time that may move with the leadership.
	hidden int64
}

// targetLimit returns the utilization up to which another group takes shards of this one. Reads can run on several cores,
// so all groups may be above groupLimit. One with half the work is then still a better place.
func (g *groupLoad) targetLimit() float64 { return max(comfortable, g.utilization()/2) }

// share returns what some work in the group takes on a node.
func (g *groupLoad) share(w replicaWork, node raft.NodeID) int64 {
	switch {
	case node == g.leader:
		return w.atLeader
	case slices.Contains(g.nodes, node):
		return w.atFollower
	}
	return 0
}

func (view *clusterView) newLoadModel() *loadModel {
	m, strains := &loadModel{nodes: make(map[raft.NodeID]*nodeLoad, len(view.observed.Nodes))}, view.observed.strains
	for _, n := range view.observed.Nodes {
		m.nodes[n.ID] = &nodeLoad{nodeStrain: strains.node(n.ID), budget: processorsOf(n)}
	}
	for _, group := range view.state.dataGroups() {
		g := &groupLoad{groupStrain: strains.group(group.ID), nodes: view.groupUse(group.ID).nodes}
		g.budget = g.work.inGroup()
		m.groups = append(m.groups, g)
		for _, id := range g.nodes {
			m.node(id).replicas = append(m.node(id).replicas, g)
		}
	}
	for _, n := range m.nodes {
		n.findHiddenWork()
	}
	for _, g := range m.groups {
		group, _ := view.state.Group(g.id)
		if g.formerLeader != 0 {
			// Be cautious: count the work on both nodes.
			m.node(g.leader).used += g.work.ofLeading()
			m.node(g.leader).hiddenGain += g.hidden
			m.node(g.leader).isSettling, m.node(g.formerLeader).isSettling = true, true
		}
		if group.Preferred != g.leader && slices.Contains(view.leaderCandidates(group), group.Preferred) {
			m.node(g.leader).isSettling, m.node(group.Preferred).isSettling = true, true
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
		explained += g.work.atFollower
		if cmp.Or(g.formerLeader, g.leader) == n.id {
			explained += g.work.ofLeading()
			led = append(led, g)
		}
	}
	n.unexplained = max(0, n.used-explained)
	ratio := min(underratingMax-1, float64(n.unexplained)/float64(max(1, explained)))
	for _, g := range led {
		g.hidden = int64(ratio * float64(g.work.ofLeading()))
	}
}

// node returns the load of a node, and creates it if the node is not observed.
func (m *loadModel) node(id raft.NodeID) *nodeLoad {
	if m.nodes[id] == nil {
		m.nodes[id] = &nodeLoad{nodeStrain: nodeStrain{id: id}, budget: budget{limit: core}}
	}
	return m.nodes[id]
}

// group returns the load of a group, which is 0 unless it is a data group.
func (m *loadModel) group(id raft.GroupID) *groupLoad {
	if i, ok := slices.BinarySearchFunc(m.groups, id, func(g *groupLoad, id raft.GroupID) int { return cmp.Compare(g.id, id) }); ok {
		return m.groups[i]
	}
	return new(groupLoad)
}

func (m *loadModel) moveLeader(g *groupLoad, to raft.NodeID) {
	giver, taker := m.node(g.leader), m.node(to)
	giver.used -= g.work.ofLeading()
	taker.used += g.work.ofLeading()
	giver.hiddenGain -= g.hidden
	taker.hiddenGain += g.hidden
	g.leader = to
}

func (m *loadModel) moveShard(w replicaWork, from, to *groupLoad) {
	from.used -= w.atLeader
	to.used += w.atLeader
	for _, id := range from.nodes {
		m.node(id).used -= from.share(w, id)
	}
	for _, id := range to.nodes {
		m.node(id).used += to.share(w, id)
	}
}

// peakAfterMove returns the highest utilization among the nodes that the move of a shard would give more work. The target's
// leader always counts, because another group on the same node helps only if the node has processors to spare.
func (m *loadModel) peakAfterMove(w replicaWork, from, to *groupLoad) (peak float64) {
	for _, id := range to.nodes {
		if more := to.share(w, id) - from.share(w, id); more > 0 || id == to.leader {
			peak = max(peak, m.node(id).with(more))
		}
	}
	return peak
}

package topology

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// restTime is how long a node or a group that was hot gets no work back, because the load may return.
const restTime = 10 * time.Minute

// criticalSettleTime replaces loadSettleTime for the leaders of a node above critical. A node measures its processor time
// every ten seconds, so this takes two measurements.
const criticalSettleTime = 15 * time.Second

// strain is the recent past of a node or a group.
type strain struct {
	// over is how long it has been near its limit.
	over time.Duration
	// rest is what is left of restTime since it was last hot.
	rest time.Duration
}

func (s strain) isHot() bool { return s.over >= loadSettleTime }

// isCritical reports whether a node with the given utilization should shed leaders even before it is hot.
func (s strain) isCritical(utilization float64) bool {
	return s.over >= criticalSettleTime && utilization > critical
}

// after returns the strain after some time at the given utilization.
func (s strain) after(elapsed time.Duration, utilization float64) strain {
	next := strain{rest: max(0, s.rest-elapsed)}
	if utilization >= nearLimit || (s.over > 0 && utilization >= stillNearLimit) {
		next.over = s.over + elapsed
	}
	if next.isHot() {
		next.rest = restTime
	}
	return next
}

type nodeStrain struct {
	id raft.NodeID
	strain
}

type groupStrain struct {
	id raft.GroupID
	strain
	// work is the last known total of the group's shards. A new leader reports none at first.
	work replicaWork
	// leader is the last known leader. If it took over less than loadSettleTime ago, formerLeader is the one before, and
	// ledFor is the time since. The figures of both nodes are then outdated.
	leader, formerLeader raft.NodeID
	ledFor               time.Duration
}

// strains is what the planner knows of earlier loads, from feature level 7 on. Its lists are sorted by ID, and are never
// modified. Unlike the loads of shards, it is stored with every plan.
type strains struct {
	nodes  []nodeStrain
	groups []groupStrain
	// shedAt is the size that the cluster had when a leader last left a hot node.
	shedAt clusterSize
}

type clusterSize struct{ nodes, groups uint64 }

func clusterSizeOf(s *State) clusterSize {
	return clusterSize{uint64(len(s.Nodes)), uint64(len(s.Groups))}
}

func (s strains) node(id raft.NodeID) nodeStrain {
	if i, ok := slices.BinarySearchFunc(s.nodes, id, func(n nodeStrain, id raft.NodeID) int { return cmp.Compare(n.id, id) }); ok {
		return s.nodes[i]
	}
	return nodeStrain{id: id}
}

func (s strains) group(id raft.GroupID) groupStrain {
	if i, ok := slices.BinarySearchFunc(s.groups, id, func(g groupStrain, id raft.GroupID) int { return cmp.Compare(g.id, id) }); ok {
		return s.groups[i]
	}
	return groupStrain{id: id}
}

// longestRest returns the time until all nodes and groups that are not near their limit take work again.
func (s strains) longestRest() (longest time.Duration) {
	for _, n := range s.nodes {
		if n.over == 0 {
			longest = max(longest, n.rest)
		}
	}
	for _, g := range s.groups {
		if g.over == 0 {
			longest = max(longest, g.rest)
		}
	}
	return longest
}

// TrackLoads records in an observation how long its loads have lasted. It continues an earlier observation, which may be
// empty. It does nothing below feature level 7, where a scene stores no reports of costs and busy times.
func TrackLoads(s *State, o *Observed, earlier Observed, elapsed time.Duration) {
	if !s.Has(protocol.Level7) {
		return
	}
	// A move uses up the time that has justified it. So further moves need further time.
	givingGroups, givingNodes := make(map[raft.GroupID]bool), make(map[raft.NodeID]bool)
	for _, m := range s.MovingShards() {
		givingGroups[m.From] = true
	}
	o.strains = strains{shedAt: earlier.strains.shedAt}
	if len(earlier.Nodes) == 0 {
		o.strains.shedAt = storedShedAt(s)
	}
	for _, g := range s.dataGroups() {
		observed, _ := o.group(g.ID)
		next := earlier.strains.group(g.ID).afterReport(s, observed, elapsed)
		if earlier.strains.node(next.formerLeader).rest > 0 || earlier.strains.isShedding(g.ID, g.Preferred) {
			o.strains.shedAt = clusterSizeOf(s)
		}
		if givingGroups[g.ID] {
			next.over = min(next.over, loadSettleTime)
			givingNodes[next.leader] = true
		}
		o.strains.groups = append(o.strains.groups, next)
	}
	for _, n := range o.Nodes {
		utilization := processorsOf(n).utilization()
		next := earlier.strains.node(n.ID).after(elapsed, utilization)
		if next.isCritical(utilization) {
			next.rest = restTime
		}
		if givingNodes[n.ID] {
			next.over = min(next.over, loadSettleTime)
		}
		o.strains.nodes = append(o.strains.nodes, nodeStrain{n.ID, next})
	}
}

// isShedding reports whether a preferred leader takes a group from a node that is or was hot.
func (s strains) isShedding(id raft.GroupID, preferred raft.NodeID) bool {
	leader := s.group(id).leader
	return leader != preferred && s.node(leader).rest > 0
}

// storedShedAt returns shedAt as the last stored plan has left it. A new leader of the config group continues from there.
func storedShedAt(s *State) clusterSize {
	for _, d := range slices.Backward(s.Decisions) {
		if d.Order != nil {
			continue
		}
		inputs, err := decodeScene(d.Scene)
		if err != nil {
			continue
		}
		for _, o := range d.Planned {
			if b, ok := o.Body.(SetPreferred); ok && inputs.observed.strains.isShedding(b.Group, b.Node) {
				return clusterSizeOf(inputs.state)
			}
		}
		return inputs.observed.strains.shedAt
	}
	return clusterSize{}
}

// firstMeasurement is how long a new leader must have measured until its figures replace those of the old one.
const firstMeasurement = 5 * time.Second

func (g groupStrain) afterReport(s *State, observed ObservedGroup, elapsed time.Duration) groupStrain {
	if observed.Measured >= firstMeasurement {
		g.work = replicaWork{}
		for _, l := range servedShardLoads(s.Shards, g.id, observed.Loads) {
			g.work.add(workOf(l))
		}
	}
	g.strain = g.after(elapsed, g.work.inGroup().utilization())
	g.ledFor = min(g.ledFor+elapsed, loadSettleTime)
	if observed.Leader != 0 && observed.Leader != g.leader {
		g.leader, g.formerLeader, g.ledFor = observed.Leader, g.leader, 0
	}
	if g.ledFor == loadSettleTime {
		g.formerLeader = 0
	}
	return g
}

func (c *codec) strains(s *strains) {
	c.fields(&s.shedAt.nodes, &s.shedAt.groups)
	codeList(c, &s.nodes, func(n *nodeStrain) { c.fields(&n.id, &n.over, &n.rest) })
	codeList(c, &s.groups, func(g *groupStrain) {
		c.fields(&g.id, &g.over, &g.rest, &g.work.atLeader, &g.work.atFollower, &g.leader, &g.formerLeader, &g.ledFor)
	})
}

package planner

import (
	"fmt"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file decides how large each group is. If the number of groups is fixed, all groups are equal. If the planner
// controls the number, it lets their sizes differ a little, so that all nodes store and lead the same amount.
// Moving whole replicas is too coarse for that.

// These are the thresholds of balancing by bytes.
const (
	// deadBand is the deviation from the mean up to which nodes and groups are left alone.
	deadBand = 0.10
	// bytesGain is the least improvement for which shards move. A plan must bring some node or group that is outside
	// the dead band closer to the mean, by this fraction of the mean.
	bytesGain = 0.02
	// A group's share is its target size. shareTolerance is the fraction by which a share may differ from the mean.
	shareTolerance = 0.12

	// If the number of groups is fixed, operators do not expect moves. A plan must then move at least
	// worthwhileShards shards or worthwhileBytes bytes.
	worthwhileShards = 8
	worthwhileBytes  = 256 << 20
)

// isAtRest reports whether nothing else is planned, no shard has moved for a while, and all loads are known. The
// share of each group depends on all others, and a size that is a little off can wait.
func (p *planner) isAtRest() bool {
	s := p.state
	if len(s.Config().Owners) == 0 || !isQuiet(&p.clusterView) || len(p.operations) > 0 || !p.mayBalanceData() {
		return false
	}
	return !slices.ContainsFunc(s.DataGroups(), func(g topology.Group) bool {
		observed, _ := p.observedGroup(g.ID)
		return !g.Leaving && (!g.Born || observed.Leader == 0 || observed.Measured < topology.LoadSettleTime)
	})
}

// mayBalanceShards reports whether the cluster is at rest, and its replicas and leaders are where they will stay.
func (p *planner) mayBalanceShards() bool {
	return p.isAtRest() && !p.regrouping && !p.state.MembershipsChanging() && len(p.restarting) == 0
}

// balanceBytes moves shards from groups that are too large to groups that are too small.
func (p *planner) balanceBytes() {
	s := p.state
	if !p.mayBalanceShards() {
		return
	}
	groups := s.ServingGroups()
	weights := make([]float64, len(groups))
	for i, id := range groups {
		weights[i] = p.groupUse(id).weight
	}
	nodes, gauges := p.gauges(groups)
	before := deviations(gauges, weights)
	if !slices.ContainsFunc(before, func(deviation float64) bool { return math.Abs(deviation) > deadBand }) {
		return
	}
	d := p.newShardBalancer()
	for i, share := range sharesFor(nodes, len(groups)) {
		d.serving[i].target = share * d.totalWeight / float64(len(groups))
	}
	p.limitWork(d)
	p.keepLastShards(d)
	moved := d.balance(len(s.Shards))
	for i, group := range d.serving {
		weights[i] = group.weight
	}
	after, worstIndex := deviations(gauges, weights), -1
	for i := range gauges {
		improved := math.Abs(before[i]) > gauges[i].tolerance && math.Abs(before[i])-math.Abs(after[i]) >= bytesGain
		if improved && (worstIndex < 0 || math.Abs(before[i]) > math.Abs(before[worstIndex])) {
			worstIndex = i
		}
	}
	if worstIndex >= 0 && p.isWorthwhile(moved) {
		p.add(topology.Rebalance{Config: s.Config().Num, Shards: moved}, "%s %.0f %% of its share, and %.0f %% after %s have moved",
			gauges[worstIndex].subject(), 100*(1+before[worstIndex]), 100*(1+after[worstIndex]), p.shardsText(moved))
	}
}

func (view *clusterView) isWorthwhile(moved []topology.Reassigned) bool {
	bytes := int64(0)
	for _, m := range moved {
		bytes += view.sizes.bytes[m.Shard]
	}
	return view.state.Policy.AutoGroups || len(moved) >= worthwhileShards || bytes >= worthwhileBytes
}

// gauge is a quantity that balancing tries to bring to a target value. It is the total size of some groups: those that
// a node stores, those that a node leads, or a single group.
type gauge struct {
	// format describes the gauge given its id, such as "node %d stores".
	format string
	id     uint64
	// groups holds indexes into the list of serving groups.
	groups []int
	// target is the target value, in units of the mean group size.
	target float64
	// tolerance is the fraction by which the gauge may differ from its target before shards move.
	tolerance float64
}

func (g *gauge) subject() string { return fmt.Sprintf(g.format, g.id) }

// deviation returns the fraction by which the gauge exceeds its target. The mean of the given sizes must be 1.
func (g *gauge) deviation(sizes []float64) float64 {
	sum := 0.0
	for _, i := range g.groups {
		sum += sizes[i]
	}
	return sum/g.target - 1
}

// deviations returns the deviation of each gauge, given the weights of the groups.
func deviations(gauges []gauge, weights []float64) []float64 {
	sizes := slices.Clone(weights)
	normalise(sizes)
	all := make([]float64, len(gauges))
	for i := range gauges {
		all[i] = gauges[i].deviation(sizes)
	}
	return all
}

// normalise scales values so that their mean is 1.
func normalise(values []float64) {
	sum := 0.0
	for _, v := range values {
		sum += v
	}
	for i := range values {
		values[i] *= float64(len(values)) / sum
	}
}

// gauges returns two lists. The first has the gauges of the nodes, which decide the shares of the groups. The second
// also has a gauge for each group.
func (view *clusterView) gauges(groups []raft.GroupID) (nodes, all []gauge) {
	band := deadBand
	if view.state.Policy.AutoGroups {
		band += shareTolerance
		// While a node is down or on probation, other nodes have its replicas and leaderships. That may last only
		// minutes, so it must not change the sizes of groups.
		isWhole := view.demand().downNodes == 0 && !slices.ContainsFunc(view.state.Failures, topology.FailureRecord.OnProbation)
		// If a shard doubles a group, moving it only takes an excess from some nodes to others. Moves of replicas would
		// bring the excess back, without end.
		if isWhole && len(view.state.Shards) >= 2*len(groups) {
			nodes = view.nodeGauges(groups)
		}
	}
	all = slices.Clone(nodes)
	for i, id := range groups {
		all = append(all, gauge{format: "group %d has", id: uint64(id), groups: []int{i}, target: 1, tolerance: band})
	}
	return nodes, all
}

func (view *clusterView) nodeGauges(groups []raft.GroupID) []gauge {
	storedGroups, ledGroups := make(map[raft.NodeID][]int), make(map[raft.NodeID][]int)
	for i, id := range groups {
		g, _ := view.state.Group(id)
		ledGroups[g.Preferred] = append(ledGroups[g.Preferred], i)
		for _, m := range g.Members {
			storedGroups[m.Node] = append(storedGroups[m.Node], i)
		}
	}
	if counted, all := view.liveCores(); counted < all {
		// One node has more cores than any other. Ignore who leads, because a single large machine must not cause data
		// to move.
		ledGroups = nil
	}
	if view.observed.Strains.ShedAt == topology.ClusterSizeOf(view.state) {
		// Leaders follow the load, so that data need not.
		ledGroups = nil
	}
	return slices.Concat(
		view.gaugesOf("node %d stores", storedGroups, func(n *nodeUse) float64 { return n.relativeSize }),
		view.gaugesOf("node %d leads", ledGroups, func(n *nodeUse) float64 { return n.cores }))
}

// gaugesOf returns a gauge for each node that has groups. Their targets are proportional to the results of capacityOf.
func (view *clusterView) gaugesOf(format string, groupsByNode map[raft.NodeID][]int, capacityOf func(*nodeUse) float64) (gauges []gauge) {
	groups, totalCapacity := 0, 0.0
	for _, s := range view.liveCandidates {
		if len(groupsByNode[s.ID]) > 0 {
			gauges = append(gauges, gauge{format: format, id: uint64(s.ID), groups: groupsByNode[s.ID], target: capacityOf(view.nodeUse(s.ID)), tolerance: deadBand})
			groups += len(groupsByNode[s.ID])
			totalCapacity += capacityOf(view.nodeUse(s.ID))
		}
	}
	for i := range gauges {
		gauges[i].target *= float64(groups) / totalCapacity
	}
	return gauges
}

const (
	// shareRounds is the number of steps of the gradient descent in sharesFor.
	shareRounds = 60
	// sharePull is how much a group's deviation from the mean size counts, relative to a node's deviation from its
	// target.
	sharePull = 0.02
	// shareSteep is the deviation beyond which the term with its fourth power outweighs the term with its square.
	shareSteep = 0.05
)

// sharesFor returns the sizes of n groups, with a mean of 1, that bring the gauges nearest to their targets. It
// minimises the squares and fourth powers of the deviations by gradient descent, so the worst gauges count
// most. The result does not depend on the present sizes, so it does not change when shards move.
func sharesFor(gauges []gauge, n int) []float64 {
	shares, slope, curvature := slices.Repeat([]float64{1}, n), make([]float64, n), make([]float64, n)
	for range shareRounds {
		for i := range shares {
			slope[i], curvature[i] = sharePull*(shares[i]-1), sharePull
		}
		for _, g := range gauges {
			deviation := g.deviation(shares)
			steepness := deviation * deviation / (shareSteep * shareSteep)
			for _, i := range g.groups {
				slope[i] += deviation * (1 + steepness) / g.target
				// This term assumes that all groups of the gauge change alike.
				curvature[i] += (1 + 3*steepness) * float64(len(g.groups)) / (g.target * g.target)
			}
		}
		for i := range shares {
			shares[i] -= slope[i] / curvature[i]
		}
		normalise(shares)
		for i := range shares {
			shares[i] = min(max(shares[i], 1-shareTolerance), 1+shareTolerance)
		}
	}
	normalise(shares)
	return shares
}

package planner

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file decides how many Raft groups the cluster should have for its nodes, cores and data, and adds or removes groups
// to match. That moves shards, which costs several times as much as moving the same bytes as replicas. So only a lack of
// groups is mended at once, and every other change waits until the cluster is at rest. Design decision 28 in docs/decisions
// has the reasons.

const (
	// coresPerGroup is how many cores one group can keep busy on the node of its leader. More groups would only split the
	// requests into smaller batches.
	coresPerGroup = 8
	// bytesPerGroup is the intended size of a group. It is small enough that a replica is copied within minutes.
	bytesPerGroup = 16 << 30
	// shardsPerGroup is the fewest shards in a group, so that groups can be equally large. If there are too few
	// shards for that, each node still gets one group.
	shardsPerGroup = 4
	// groupsTolerance is the factor by which the cores and the data may outgrow the groups.
	groupsTolerance = 1.25
	// leadsTolerance is the factor by which the number of groups that a node leads may differ from the mean.
	// A node that leads fewer groups can lead larger ones, which compensates for up to this factor.
	leadsTolerance = 1.2
	// fewNodes is the most nodes at which one group for each is enough in any zones; see perNodeMin.
	fewNodes = 6
	// fewZones is the most zones in which a group may need a replica each. It is not the setting replicas, because
	// changing that would then add groups, which is dear to take back.
	fewZones = 5
	// A cluster has a surplus if it has more than surplusFactor times the groups that it needs.
	surplusFactor = 4
	// Surplus groups make requests dearer, but idle ones cost nearly nothing, and merging them copies most of the data. So
	// that pays only if requests take mergeUtilization of the cores, or if there are less than mergeBytesMax of data.
	mergeUtilization = 0.1
	mergeBytesMax    = 1 << 30

	// joinWait is how long the set of nodes must be stable before new nodes get data. Nodes often join
	// several at a time, and waiting avoids copying data twice.
	joinWait = time.Second
)

// demand holds the inputs that determine the number of groups.
type demand struct {
	nodes, shards int
	cores         float64
	bytes         int64
	// initial is the number of groups with which the cluster was created.
	initial int
	// downNodes and drainedNodes count the nodes that may return, which the field nodes does not include.
	downNodes, drainedNodes int
	// isZoned is true if all nodes have zones, and there are from two to fewZones. hasEqualZones is true if each has as
	// many nodes as the others.
	isZoned, hasEqualZones bool
	// isBusy is true if requests take at least mergeUtilization of the cores.
	isBusy bool
}

// demand collects the inputs that determine the number of groups.
func (view *clusterView) demand() demand {
	s := view.state
	d := demand{nodes: len(view.liveCandidates), shards: len(s.Shards), bytes: view.bytes, initial: int(s.Policy.Groups)}
	d.cores, _ = view.liveCores()
	zones := make(map[string]int)
	for _, n := range s.Nodes {
		switch {
		case n.State == shardmap.NodeRemoved:
			continue
		case n.Drain:
			d.drainedNodes++
		case !view.isLive(n.ID):
			d.downNodes++
		}
		zones[n.Zone]++
	}
	d.isZoned = zones[""] == 0 && len(zones) > 1 && len(zones) <= fewZones
	d.hasEqualZones = len(slices.Compact(slices.Collect(maps.Values(zones)))) == 1
	work := int64(0)
	for _, g := range s.DataGroups() {
		work += view.observed.Strains.Group(g.ID).Work.AtLeader
	}
	d.isBusy = float64(work) >= mergeUtilization*d.cores*topology.Core
	return d
}

// liveCores sums the cores of the live nodes. The result all is the plain sum. The result counted determines the number
// and sizes of groups. It credits the largest node with only as many cores as the second
// largest has, so that one large machine does not make data move.
func (view *clusterView) liveCores() (counted, all float64) {
	largest, second := 0.0, 0.0
	for _, s := range view.liveCandidates {
		cores := view.nodeUse(s.ID).cores
		all += cores
		second = max(second, min(largest, cores))
		largest = max(largest, cores)
	}
	if len(view.liveCandidates) < 2 {
		return all, all
	}
	return all - (largest - second), all
}

// String describes the demand in advice and in stored reasons.
func (d demand) String() string {
	// Each node counts as at least one core, even if several share a smaller machine. With only that minimum, the number
	// could be wrong and does not affect the advice, so it is left out.
	if d.cores <= float64(d.nodes) {
		return fmt.Sprintf("%d nodes with %s of data", d.nodes, bytesize.Text(d.bytes))
	}
	return fmt.Sprintf("%d nodes with %g cores and %s of data", d.nodes, math.Round(10*d.cores)/10, bytesize.Text(d.bytes))
}

// neededGroups is the number of groups that the nodes, the cores and the data need.
func (d demand) neededGroups() float64 {
	return max(float64(d.nodes), d.cores/coresPerGroup, float64(d.bytes)/bytesPerGroup)
}

// perNodeMin returns the fewest groups for each node. Each node needs one to lead. But if zones store a copy each and differ
// by a node, one is too coarse: with zones of 14, 13 and 13 nodes, some nodes would have four replicas and others two. With
// few nodes, the sizes of the zones cause most of that difference, and further groups would not help.
func (d demand) perNodeMin() int { return topology.Choose(d.isZoned && d.nodes > fewNodes, 2, 1) }

// groupsNear returns about the given number of groups, but enough for the demand. All nodes can lead equally many of them.
func (d demand) groupsNear(groups float64) int {
	nodes := float64(d.nodes)
	perNode := max(d.perNodeMin(), int(math.Round(groups/nodes)), int(math.Ceil(d.neededGroups()/groupsTolerance/nodes)))
	perNodeMax := max(1, d.shards/shardsPerGroup/(d.nodes+d.downNodes+d.drainedNodes))
	return min(min(perNode, perNodeMax)*d.nodes, d.shards, topology.GroupsMax/2)
}

// wantedGroups returns how many groups the cluster should have, given its current number. The result isLacking is true if
// it has too few for its demand. Any other change only improves the balance.
func (d demand) wantedGroups(current int) (want int, isLacking bool) {
	best, perNode := d.groupsNear(d.neededGroups()), float64(current)/float64(d.nodes)
	isEnough := float64(current)*groupsTolerance >= d.neededGroups()
	// Equal zones get two groups for each node only when groups are added anyway, which spares the next node that wave.
	isTooCoarse := current < d.perNodeMin()*d.nodes && !d.hasEqualZones
	switch {
	case d.needsGroupPerShard():
		return d.shards, current < d.shards
	case current == d.initial && isEnough && current >= d.nodes:
		return current, false
	case current < best && (!isEnough || current < d.nodes || isTooCoarse):
		return best, true
	case d.downNodes+d.drainedNodes > 0:
		return current, false
	case float64(current) > surplusFactor*max(float64(best), d.neededGroups()) && (d.isBusy || d.bytes < mergeBytesMax):
		return best, false
	case d.hasGroupPerShard(current), math.Ceil(perNode) <= leadsTolerance*perNode && math.Floor(perNode)*leadsTolerance >= perNode:
		return current, false
	}
	if near := d.groupsNear(float64(current)); 2*(current-near) <= d.nodes {
		return near, false
	}
	// The shards are too few for the nearest multiple. A lower one is not worth merging that many groups.
	return current, false
}

// mayRegroup reports whether the planner may choose the number of groups now. Release 0.8.0 wants other numbers, so below
// feature level 9 a leader of that release would undo the choice.
func (view *clusterView) mayRegroup() bool {
	return view.state.Policy.AutoGroups && view.state.Has(protocol.Level9) && view.knowsDemand() && view.mayBalanceData()
}

// knowsDemand reports whether the cluster serves, and has reported what determines the number of groups.
func (view *clusterView) knowsDemand() bool {
	s := view.state
	return len(s.Config().Owners) > 0 && len(s.Doubts) == 0 && len(view.liveCandidates) >= int(s.Policy.Replicas) && view.allReported
}

// regroup makes the changes of the set of groups that must precede other copies, and reports whether it has planned one.
// Missing groups come before the replicas of new nodes, because the groups are placed on these nodes and are a part of their
// share. In the other order, that part would be copied twice.
func (p *planner) regroup() bool {
	if !p.knowsDemand() {
		return false
	}
	current, d := len(p.state.ServingGroups()), p.demand()
	want, isLacking := d.wantedGroups(current)
	p.adviseOnGroups(d, current, want, isLacking)
	if lost := p.lostNewGroups(); p.state.Policy.AutoGroups && len(lost) > 0 && len(lost) < current {
		return p.removeGroups(lost, "the nodes of new groups were lost before these had a leader")
	}
	switch {
	case !p.mayRegroup():
		return false
	case !isLacking && p.undoGrowth(d):
		return true
	case p.observed.Steady < joinWait:
		p.regrouping = true
		return false
	case !isLacking:
		return false
	case d.needsGroupPerShard() && p.separateShards(d):
		return true
	}
	// If the shards cannot be separated yet, they share as many groups as they can.
	return p.addGroups(d, d.groupsNear(d.neededGroups()), "need")
}

// balanceGroups changes the number of groups if nodes cannot lead equally many, or if there is a surplus. It waits until
// everything else is done, and until no node has come or gone for a while, so that a node can be removed before its successor joins.
func (p *planner) balanceGroups() {
	if !p.mayRegroup() || !p.mayBalanceShards() {
		return
	}
	current, d := len(p.state.ServingGroups()), p.demand()
	switch want, isLacking := d.wantedGroups(current); {
	case want == current || isLacking:
	case p.observed.Steady < topology.LoadSettleTime:
		p.regrouping = true
	case want > current:
		p.addGroups(d, want, "can lead equal parts of")
	case p.knowsAllSizes():
		p.removeGroups(p.groupsToRemove(current-want), fmt.Sprintf("%v need only %d groups", d, want))
	}
}

// adviseOnGroups adds advice if the number of groups or shards limits the cluster.
func (p *planner) adviseOnGroups(d demand, current, want int, isLacking bool) {
	if d.shards < shardsPerGroup*d.nodes {
		p.advise("%d shards are too few to spread evenly over %d nodes; only a new cluster can have more", d.shards, d.nodes)
	}
	if groupBytes := d.bytes / int64(max(current, want)); groupBytes > 2*bytesPerGroup {
		p.advise("with %d shards, groups have at least %s on average, so repairs are slow: "+
			"create a standby with more --shards, and switch to it; see `flotilla follow --help`", d.shards, bytesize.Text(groupBytes))
	}
	tooFew := isLacking && (current < d.nodes || float64(2*current) < d.neededGroups())
	switch tooMany := current > surplusFactor*want; {
	case !tooFew && !tooMany:
	case !p.state.Policy.AutoGroups:
		p.advise("there are %d groups, but %v should have %d: `flotilla settings set groups auto` lets the cluster adjust them",
			current, d, want)
	case !p.state.Has(protocol.Level9):
		p.advise("there are %d groups, but %v should have %d: the cluster adjusts them after `flotilla upgrade finish`", current, d, want)
	}
}

// lostNewGroups returns the new groups that lost their nodes before they had a leader, and so will never have one.
func (view *clusterView) lostNewGroups() (groups []raft.GroupID) {
	for _, g := range view.state.DataGroups() {
		lost := 0
		for _, m := range g.Members {
			if !view.keepsReplicas(m.Node) && !view.isDraining(m.Node) {
				lost++
			}
		}
		if !g.Born && !g.Initial && !g.Leaving && 2*lost >= len(g.Members) {
			groups = append(groups, g.ID)
		}
	}
	return groups
}

// allHaveLeaders reports whether each group has a leader.
func (view *clusterView) allHaveLeaders() bool {
	return !slices.ContainsFunc(view.state.Groups, func(g topology.Group) bool {
		observed, _ := view.observedGroup(g.ID)
		return observed.Leader == 0
	})
}

// addGroups creates groups on the emptiest nodes until there are as many as wanted, and gives them their share of the shards.
// It reports whether any were missing. The verb tells operators what the demand has to do with that number.
func (p *planner) addGroups(need demand, want int, verb string) bool {
	n := want - len(p.state.ServingGroups())
	if n <= 0 {
		return false
	}
	b := topology.Rebalance{Config: p.state.Config().Num, Add: p.placeGroups(n)}
	d := p.newShardBalancer()
	for i, g := range b.Add {
		d.serving = append(d.serving, &balancedGroup{id: p.state.LastGroup + 1 + raft.GroupID(i), nodes: g.Nodes})
	}
	share := d.totalWeight / float64(len(d.serving))
	for _, group := range d.serving[len(d.serving)-n:] {
		group.target = share
	}
	for _, group := range d.serving[:len(d.serving)-n] {
		// Shrink the old groups proportionally, so that no shard moves between them.
		group.target = group.weight * float64(len(d.serving)-n) / float64(len(d.serving))
	}
	b.Shards = p.gatherNeighbours(d.balance(len(p.state.Shards)))
	p.add(b, "%v %s %d groups: %d are added, and get %s", need, verb, want, n, p.shardsText(b.Shards))
	return true
}

// shardsText formats the number and the size of the moved shards.
func (view *clusterView) shardsText(moved []topology.Reassigned) string {
	bytes := int64(0)
	for _, m := range moved {
		bytes += view.sizes.bytes[m.Shard]
	}
	return fmt.Sprintf("%d shards with %s", len(moved), bytesize.Text(bytes))
}

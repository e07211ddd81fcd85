package planner

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file decides how many Raft groups the cluster should have for its nodes, cores and data, and adds or removes groups
// to match. That moves shards, so a number near the ideal is kept. Design decision 28 in docs/decisions explains the
// numbers.

const (
	// coresPerGroup is how many cores one group can keep busy on the node of its leader. More groups would only split the
	// requests into smaller batches.
	coresPerGroup = 8
	// coresPerGroupMin is the fewest cores for each group that an existing cluster may keep. Merging the groups of such a
	// cluster would move most of its data.
	coresPerGroupMin = 2
	// bytesPerGroup is the intended size of a group. It is small enough that a replica is copied within minutes.
	bytesPerGroup = 16 << 30
	// groupsPerNode is the fewest groups for each node. With one group per node, nodes in zones of unequal size
	// could not store equal amounts.
	groupsPerNode = 2
	// shardsPerGroup is the fewest shards in a group, so that groups can be equally large. If there are too few
	// shards for that, each node still gets one group.
	shardsPerGroup = 4
	// groupsTolerance is the factor by which the number of groups may differ from the ideal.
	groupsTolerance = 1.25
	// leadsTolerance is the factor by which the number of groups that a node leads may differ from the mean.
	// A node that leads fewer groups can lead larger ones, which compensates for up to this factor.
	leadsTolerance = 1.2

	// joinWait is how long the set of nodes must be stable before groups are added or removed. Nodes often join
	// several at a time, and waiting avoids copying data twice.
	joinWait = 10 * time.Second
)

// demand holds the inputs that determine the number of groups.
type demand struct {
	nodes, shards int
	cores         float64
	bytes         int64
	// downNodes counts the unresponsive nodes, which the field nodes does not include.
	downNodes int
	// hasSmallGroups selects coresPerGroupMin instead of coresPerGroup.
	hasSmallGroups bool
}

// withSmallGroups returns the demand if each group had only coresPerGroupMin cores.
func (d demand) withSmallGroups() demand {
	d.hasSmallGroups = true
	return d
}

// withAllNodesUp returns the demand after the nodes that are down have returned, with as many cores as the others have.
func (d demand) withAllNodesUp() demand {
	d.cores += d.cores * float64(d.downNodes) / float64(d.nodes)
	d.nodes, d.downNodes = d.nodes+d.downNodes, 0
	return d
}

// demand collects the inputs that determine the number of groups.
func (view *clusterView) demand() demand {
	d := demand{nodes: len(view.liveCandidates), shards: len(view.state.Shards), bytes: view.bytes}
	d.cores, _ = view.liveCores()
	for _, n := range view.state.Nodes {
		if n.State != shardmap.NodeRemoved && !n.Drain && !view.isLive(n.ID) {
			d.downNodes++
		}
	}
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

// neededGroups is the number of groups that the cores and the data need.
func (d demand) neededGroups() float64 {
	groupsForCores := d.cores / coresPerGroup
	if d.hasSmallGroups {
		groupsForCores = d.cores / coresPerGroupMin
	}
	return max(float64(d.nodes), groupsForCores, float64(d.bytes)/bytesPerGroup)
}

// perNodeMax returns the most groups per node that the number of shards allows.
func (d demand) perNodeMax() float64 {
	return float64(max(1, d.shards/shardsPerGroup/(d.nodes+d.downNodes)))
}

// idealPerNode is the best number of groups for each node, before it is rounded.
func (d demand) idealPerNode() float64 {
	return min(d.perNodeMax(), max(groupsPerNode, d.neededGroups()/float64(d.nodes)))
}

// wantedGroups returns how many groups the cluster should have, given its current and its initial number. A cluster keeps
// surplus groups that coresPerGroupMin allows, and adds none until it has grown into them.
func (d demand) wantedGroups(current, initial int) int {
	best, most := d.bestGroups(current, initial), d.withSmallGroups().bestGroups(current, initial)
	if best < current && best < most && float64(current) <= groupsTolerance*float64(most) {
		return current
	}
	return best
}

// bestGroups returns the number of groups that fits the demand. It keeps the current number if that is near the ideal and
// all nodes can lead about equally many groups. A new number is a multiple of the number of nodes, for the same purpose.
func (d demand) bestGroups(current, initial int) int {
	isNearIdeal := func(perNode float64) bool {
		return perNode*groupsTolerance >= d.idealPerNode() && perNode <= groupsTolerance*d.idealPerNode()
	}
	totalGroups := func(perNode float64) int { return min(int(perNode)*d.nodes, d.shards, topology.GroupsMax/2) }
	perNode := float64(current) / float64(d.nodes)
	switch {
	case current == initial && current >= d.nodes && float64(current)*groupsTolerance >= d.neededGroups():
		// A small cluster keeps its initial groups.
		return current
	case d.downNodes > 0 && current >= d.nodes && perNode*groupsTolerance >= d.idealPerNode():
		// The nodes that are down may return.
		return current
	case isNearIdeal(perNode) && math.Ceil(perNode) <= leadsTolerance*perNode && math.Floor(perNode)*leadsTolerance >= perNode:
		return current
	case isNearIdeal(perNode) && isNearIdeal(math.Round(perNode)):
		return totalGroups(min(d.perNodeMax(), math.Round(perNode)))
	}
	return totalGroups(math.Round(d.idealPerNode()))
}

// regroup adds or removes groups, and reports whether it has planned that.
func (p *planner) regroup() bool {
	s := p.state
	current, d := len(s.ServingGroups()), p.demand()
	if len(s.Config().Owners) == 0 || len(s.Doubts) > 0 || d.nodes < int(s.Policy.Replicas) || !p.allReported {
		return false
	}
	// sharedGroups is the best number of groups, unless each shard is to have its own group.
	sharedGroups := d.wantedGroups(current, int(s.Policy.Groups))
	want, wantsGroupPerShard := sharedGroups, p.needsGroupPerShard(d, current)
	if wantsGroupPerShard {
		want = d.shards
	}
	p.adviseOnGroups(d, current, want)
	if !s.Policy.AutoGroups {
		return false
	}
	if lostNewGroups := p.lostNewGroups(); len(lostNewGroups) > 0 && len(lostNewGroups) < current {
		return p.removeGroups(lostNewGroups, "the nodes of new groups were lost before these had a leader")
	}
	undo := undoStep{p, d}
	// This does not wait for further nodes, because the growth would go on meanwhile.
	if want <= current && p.mayBalanceData() && (undo.drainsUnfilledGroup() || undo.drainsSinceLastConfig()) && undo.undoGrowth() {
		return true
	}
	switch {
	case want == current || !p.mayBalanceData():
		return false
	case p.observed.Steady < joinWait:
		p.regrouping = true
		return false
	case undo.undoGrowth() || undo.undoRemoval(want):
		return true
	case want > current && wantsGroupPerShard && p.separateShards(d):
		return true
	case want > current && wantsGroupPerShard && sharedGroups <= current:
		return false
	case want > current:
		p.addGroups(sharedGroups-current, fmt.Sprintf("%v need %d groups", d, sharedGroups))
		return true
	}
	return p.allHaveLeaders() && p.removeGroups(p.groupsToRemove(current-want), fmt.Sprintf("%v need only %d groups", d, want))
}

// adviseOnGroups adds advice if the number of groups or shards limits the cluster.
func (p *planner) adviseOnGroups(d demand, current, want int) {
	if d.shards < shardsPerGroup*d.nodes {
		p.advise("%d shards are too few to spread evenly over %d nodes; only a new cluster can have more", d.shards, d.nodes)
	}
	if groupBytes := d.bytes / int64(max(current, want)); groupBytes > 2*bytesPerGroup {
		p.advise("with %d shards, groups have at least %s on average, so repairs are slow: "+
			"create a standby with more --shards, and switch to it; see `flotilla follow --help`", d.shards, bytesize.Text(groupBytes))
	}
	tooFew := want > current && (current < d.nodes || float64(2*current) < d.neededGroups())
	tooMany := current > 4*want
	if !p.state.Policy.AutoGroups && (tooFew || tooMany) {
		p.advise("there are %d groups, but %v should have %d: `flotilla settings set groups auto` lets the cluster adjust them",
			current, d, want)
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

// addGroups creates n groups on the emptiest nodes, and gives them their share of the shards.
func (p *planner) addGroups(n int, reason string) {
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
	p.add(b, "%s: %d are added, and get %s", reason, n, p.shardsText(b.Shards))
}

// shardsText formats the number and the size of the moved shards.
func (view *clusterView) shardsText(moved []topology.Reassigned) string {
	bytes := int64(0)
	for _, m := range moved {
		bytes += view.sizes.bytes[m.Shard]
	}
	return fmt.Sprintf("%d shards with %s", len(moved), bytesize.Text(bytes))
}

package planner

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file decides which groups are removed when the cluster has too many, and where their shards go. It looks at where the
// data is now, and not at where an earlier plan wants it. Sizes are weights: a shard of the usual size weighs 1.

// filledShare is the fraction of the mean size from which a group counts as filled. Balancing tolerates no smaller groups.
const filledShare = 1 - deadBand - shareTolerance

// removableGroup is a group that may be removed.
type removableGroup struct {
	id raft.GroupID
	// nodes are the nodes that keep their replicas of the group.
	nodes []*nodeUse
	// worth counts the replicas that need no copy if the group stays. It is scaled down if the group is not filled.
	worth float64
	// fullness is the total fullness of the nodes, without the groups that have been chosen so far.
	fullness float64
}

// meanGroupWeight returns the mean weight of the serving groups.
func (view *clusterView) meanGroupWeight() (weight float64) {
	serving := view.state.ServingGroups()
	for _, id := range serving {
		weight += view.groupUse(id).weight
	}
	return weight / float64(len(serving))
}

// groupsToRemove returns up to n groups to remove, the best choice first. It prefers those that lack replicas or shards,
// because removing them saves copies, and then those on the fullest nodes. Groups with pinned shards or replicas stay.
func (view *clusterView) groupsToRemove(n int) (groups []raft.GroupID) {
	remaining, removedWeight := view.removableGroups(), make(map[*nodeUse]float64)
	measure := func(c *removableGroup) {
		c.fullness = 0
		for _, n := range c.nodes {
			c.fullness += n.fullness(-removedWeight[n])
		}
	}
	groupsAt := make(map[*nodeUse][]*removableGroup)
	for _, c := range remaining {
		measure(c)
		for _, n := range c.nodes {
			groupsAt[n] = append(groupsAt[n], c)
		}
	}
	for len(groups) < n && len(remaining) > 0 {
		best := slices.MaxFunc(remaining, func(a, b *removableGroup) int {
			return cmp.Or(cmp.Compare(b.worth, a.worth), cmp.Compare(a.fullness, b.fullness), cmp.Compare(a.id, b.id))
		})
		for _, n := range best.nodes {
			removedWeight[n] += view.groupUse(best.id).replicaWeight
			for _, c := range groupsAt[n] {
				measure(c)
			}
		}
		groups = append(groups, best.id)
		remaining = slices.DeleteFunc(remaining, func(c *removableGroup) bool { return c == best })
	}
	return groups
}

func (view *clusterView) removableGroups() (groups []*removableGroup) {
	config, pinned := view.state.Config(), make(map[raft.GroupID]bool)
	for _, shard := range view.state.Holds.FixedShards(config.Pinned) {
		pinned[config.Owners[shard]] = true
	}
	filledWeight := filledShare * view.meanGroupWeight()
	for _, g := range view.state.DataGroups() {
		if g.Leaving || pinned[g.ID] || len(view.state.Placement(g.ID).Pins) > 0 {
			continue
		}
		filled := min(1, view.groupUse(g.ID).servedWeight/filledWeight)
		c := &removableGroup{id: g.ID, worth: filled * float64(int(view.state.Policy.Replicas)-view.missingReplicas(g))}
		for _, m := range g.Members {
			if view.keepsReplicas(m.Node) {
				c.nodes = append(c.nodes, view.nodeUse(m.Node))
			}
		}
		groups = append(groups, c)
	}
	return groups
}

// knowsAllSizes reports whether each filled group has reported its size. Until then, the demand is too low.
func (view *clusterView) knowsAllSizes() bool {
	filledWeight := filledShare * view.meanGroupWeight()
	return !slices.ContainsFunc(view.observed.Groups, func(g topology.ObservedGroup) bool {
		return view.groupUse(g.ID).servedWeight >= filledWeight && !g.Size.Known
	})
}

// undoGrowth removes groups that were added for nodes which are now being drained, as long as they still wait for much of
// their data. It reports whether it has planned that.
//
// It does not return to a stored layout, because the cluster cannot tell which growth a drain takes back. So it may
// reach another layout that is equally good, and balancing by size then moves a few shards. With few shards or very
// unequal disks, that can cost several times as much as the undoing.
func (p *planner) undoGrowth(d demand) bool {
	created := p.state.Config().Created
	isNewDrain := func(n topology.Node) bool { return n.State == shardmap.NodeDraining && n.Since >= created }
	if !slices.ContainsFunc(p.state.Nodes, isNewDrain) || !p.allHaveLeaders() || !p.knowsAllSizes() {
		return false
	}
	serving, meanWeight := p.state.ServingGroups(), p.meanGroupWeight()
	unfilled := topology.Without(serving, func(id raft.GroupID) bool {
		return p.groupUse(id).servedWeight >= filledShare*min(meanWeight, p.groupUse(id).weight)
	})
	// The groups that remain must suit the cluster when the drained nodes are gone, and those that are down are back.
	d.cores += d.cores * float64(d.downNodes) / float64(d.nodes)
	d.nodes, d.downNodes, d.drainedNodes = d.nodes+d.downNodes, 0, 0
	for rest := max(1, len(serving)-len(unfilled)); rest < len(serving); rest++ {
		if want, _ := d.wantedGroups(rest); want == rest {
			return p.removeGroups(p.groupsToRemove(len(serving)-rest), fmt.Sprintf("not all groups are filled yet, and %v need only %d", d, rest))
		}
	}
	return false
}

// removeGroups plans to remove groups and to give their shards to the others. It returns false if the disks have no
// room for that.
func (p *planner) removeGroups(groups []raft.GroupID, reason string) bool {
	if len(groups) == 0 {
		return false
	}
	groups = slices.Sorted(slices.Values(groups))
	isRemoved := func(id raft.GroupID) bool {
		_, found := slices.BinarySearch(groups, id)
		return found
	}
	config, remaining := p.state.Config(), slices.DeleteFunc(p.state.ServingGroups(), isRemoved)
	owners := topology.OwnersInPlace(p.state, config.Owners, remaining)
	d := p.shardBalancerFrom(owners)
	// The remaining groups grow in proportion, which reverses addGroups.
	leastWeight, remainingWeight := filledShare*p.meanGroupWeight(), 0.0
	for _, id := range remaining {
		remainingWeight += max(leastWeight, p.groupUse(id).weight)
	}
	for _, group := range d.serving {
		if group.isLeaving = isRemoved(group.id); group.isLeaving {
			// With a negative target weight, the group always has the largest surplus, so the shardBalancer takes all
			// its shards.
			group.target, group.isFull = -d.totalWeight, true
			continue
		}
		group.target = max(leastWeight, p.groupUse(group.id).weight) * d.totalWeight / remainingWeight
		group.shards = nil
	}
	moved := p.gatherNeighbours(d.balance(len(p.state.Shards)))
	if slices.ContainsFunc(d.serving, func(group *balancedGroup) bool { return group.isLeaving && len(group.shards) > 0 }) {
		// Undo the shardBalancer's assignments.
		p.layout = layoutOf(p.state, p.observed)
		return false
	}
	for _, m := range moved {
		owners[m.Shard] = m.To
	}
	b := topology.Rebalance{Config: config.Num, Remove: groups}
	for i, owner := range owners {
		if owner != config.Owners[i] {
			b.Shards = append(b.Shards, topology.Reassigned{Shard: shardmap.ShardID(i), To: owner})
		}
	}
	p.add(b, "%s: %d are removed, and the others get %s", reason, len(groups), p.shardsText(moved))
	return true
}

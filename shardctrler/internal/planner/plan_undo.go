package planner

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The demand (the cluster's nodes, cores and bytes) determines the ideal number of groups, but the planner tolerates a range
// around it. If the demand changes while groups are being added or removed, this file takes back that change as far as the
// range allows, which saves copying data. Design decision 90 in docs/decisions has the reasons.

// undoStep is the planner's step that takes back an unfinished change of the number of groups.
type undoStep struct {
	*planner
	need demand
}

// unfilledGroups returns the groups that still wait for much of their data. A weight is a relative size: a shard of the
// usual size weighs 1. A group's weight counts the shards assigned to it, and its servedWeight those that it already
// serves.
func (u undoStep) unfilledGroups() []raft.GroupID {
	meanWeight := u.meanGroupWeight()
	return slices.DeleteFunc(u.state.ServingGroups(), func(id raft.GroupID) bool {
		return u.groupUse(id).servedWeight >= filledShare*min(meanWeight, u.groupUse(id).weight)
	})
}

// drainsUnfilledGroup reports whether an unfilled group has a replica on a node that is being drained.
func (u undoStep) drainsUnfilledGroup() bool {
	return slices.ContainsFunc(u.unfilledGroups(), func(id raft.GroupID) bool {
		return slices.ContainsFunc(u.groupUse(id).nodes, u.isDraining)
	})
}

// drainsSinceLastConfig reports whether a drain has begun since the shards were last assigned. Groups may have been added
// because of the drained node, even if it has got no replica.
func (u undoStep) drainsSinceLastConfig() bool {
	created := u.state.Config().Created
	return slices.ContainsFunc(u.state.Nodes, func(n topology.Node) bool { return n.State == shardmap.NodeDraining && n.Since > created })
}

// undoGrowth removes groups if some are unfilled, and reports whether it has planned that. Of the numbers of groups that
// suit the demand, it takes the one that leaves the most data where it is. That number must still suit if the nodes that
// are down return.
func (u undoStep) undoGrowth() bool {
	if len(u.unfilledGroups()) == 0 || !u.allHaveLeaders() || !u.knowsAllSizes() {
		return false
	}
	remaining := u.dataInPlace()
	current := len(remaining)
	totalWeight, order := u.meanGroupWeight()*float64(current), u.groupsToRemove(current-min(u.need.nodes, u.need.shards))
	bestCount, bestWeight := 0, -1.0
	for count := range len(order) + 1 {
		if count > 0 {
			remaining = slices.DeleteFunc(remaining, func(g groupData) bool { return g.id == order[count-1] })
		}
		if !u.suits(u.need, len(remaining)) || !u.suits(u.need.withAllNodesUp(), len(remaining)) {
			continue
		}
		if weight := weightInPlace(remaining, totalWeight/float64(len(remaining))); weight > bestWeight {
			bestCount, bestWeight = count, weight
		}
	}
	return u.removeGroups(order[:bestCount], fmt.Sprintf("not all groups are filled yet, and %v need only %d", u.need, current-bestCount))
}

// knowsAllSizes reports whether each filled group has reported its size. Until then, the demand is too low.
func (u undoStep) knowsAllSizes() bool {
	filledWeight := filledShare * u.meanGroupWeight()
	return !slices.ContainsFunc(u.observed.Groups, func(g topology.ObservedGroup) bool {
		return u.groupUse(g.ID).servedWeight >= filledWeight && !g.Size.Known
	})
}

// suits reports whether the planner would keep the given number of groups.
func (u undoStep) suits(need demand, groups int) bool {
	if u.needsGroupPerShard(need, groups) {
		return groups == need.shards
	}
	return need.wantedGroups(groups, int(u.state.Policy.Groups)) == groups
}

// groupData is what a group has now: the weight of its shards, and the number of replicas that it keeps.
type groupData struct {
	id               raft.GroupID
	weight, replicas float64
}

// dataInPlace returns the data of each serving group. undoGrowth reads that once for each number of groups.
func (u undoStep) dataInPlace() (groups []groupData) {
	for _, id := range u.state.ServingGroups() {
		g, _ := u.state.Group(id)
		groups = append(groups, groupData{id, u.groupUse(id).servedWeight, float64(int(u.state.Policy.Replicas) - u.missingReplicas(g))})
	}
	return groups
}

// weightInPlace returns the weight of the replicas that need no copy if these groups remain, each with the given share.
func weightInPlace(groups []groupData, share float64) (weight float64) {
	for _, g := range groups {
		weight += min(share, g.weight) * g.replicas
	}
	return weight
}

// undoRemoval keeps the groups that the planner is removing, with the shards that they still have, if the number of groups
// then suits the demand, or is still below the wanted one. It reports whether it has planned that. Groups that lack a
// replica are still removed.
func (u undoStep) undoRemoval(want int) bool {
	config := u.state.Config()
	if !config.Balancing {
		return false
	}
	b, kept := topology.Rebalance{Config: config.Num}, make(map[raft.GroupID]bool)
	fixed := u.state.Holds.FixedShards(config.Pinned)
	for i, assignment := range u.state.Shards {
		g, _ := u.state.Group(assignment.Group)
		if _, isFixed := slices.BinarySearch(fixed, shardmap.ShardID(i)); g.Leaving && !isFixed && u.missingReplicas(g) == 0 {
			b.Shards = append(b.Shards, topology.Reassigned{Shard: shardmap.ShardID(i), To: g.ID})
			kept[g.ID] = true
		}
	}
	groups := len(u.state.ServingGroups()) + len(kept)
	if len(kept) == 0 || (groups > want && !u.suits(u.need, groups)) {
		return false
	}
	u.add(b, "%v can use %d groups: %d are no longer removed, and keep %s", u.need, groups, len(kept), u.shardsText(b.Shards))
	return true
}

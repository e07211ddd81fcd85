package planner

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Several numbers of groups suit one demand. If the demand changes while groups are filled or emptied, this file goes
// back to such a number, instead of going on to the ideal one. Design decision 90 in docs/decisions has the reasons.

// unfilledGroups returns the groups that still wait for much of their data.
func (view *clusterView) unfilledGroups() []raft.GroupID {
	meanWeight := view.meanGroupWeight()
	return slices.DeleteFunc(topology.ServingGroups(view.state), func(id raft.GroupID) bool {
		return view.groupUse(id).servedWeight >= filledShare*min(meanWeight, view.groupUse(id).weight)
	})
}

// drainsUnfilledGroup reports whether an unfilled group has a replica on a node that is being drained.
func (view *clusterView) drainsUnfilledGroup() bool {
	return slices.ContainsFunc(view.unfilledGroups(), func(id raft.GroupID) bool {
		return slices.ContainsFunc(view.groupUse(id).nodes, view.isDraining)
	})
}

// undoGrowth removes groups if some are unfilled, and reports whether it has planned that. Of the numbers of groups that
// suit the demand, it takes the one that leaves the most data where it is.
func (p *planner) undoGrowth(d demand) bool {
	if len(p.unfilledGroups()) == 0 || !p.allHaveLeaders() || !p.knowsAllSizes() {
		return false
	}
	remaining := topology.ServingGroups(p.state)
	current := len(remaining)
	totalWeight, order := p.meanGroupWeight()*float64(current), p.groupsToRemove(current-min(d.nodes, d.shards))
	bestCount, bestWeight := 0, -1.0
	for count := range len(order) + 1 {
		if count > 0 {
			remaining = slices.DeleteFunc(remaining, func(id raft.GroupID) bool { return id == order[count-1] })
		}
		if !p.suits(d, len(remaining)) {
			continue
		}
		if weight := p.weightInPlace(remaining, totalWeight/float64(len(remaining))); weight > bestWeight {
			bestCount, bestWeight = count, weight
		}
	}
	return p.removeGroups(order[:bestCount], fmt.Sprintf("not all groups are filled yet, and %v need only %d", d, current-bestCount))
}

// knowsAllSizes reports whether each filled group has reported its size. Until then, the demand is too low.
func (view *clusterView) knowsAllSizes() bool {
	filledWeight := filledShare * view.meanGroupWeight()
	return !slices.ContainsFunc(view.observed.Groups, func(g topology.ObservedGroup) bool {
		return view.groupUse(g.ID).servedWeight >= filledWeight && !g.Size.Known
	})
}

// suits reports whether the planner would keep the given number of groups.
func (view *clusterView) suits(d demand, groups int) bool {
	if view.needsGroupPerShard(d, groups) {
		return groups == d.shards
	}
	return d.wantedGroups(groups, int(view.state.Policy.Groups)) == groups
}

// weightInPlace returns the weight of the replicas that need no copy if these groups remain, each with the given share.
func (view *clusterView) weightInPlace(groups []raft.GroupID, share float64) (weight float64) {
	for _, id := range groups {
		g, _ := view.state.Group(id)
		weight += min(share, view.groupUse(id).servedWeight) * float64(int(view.state.Policy.Replicas)-view.missingReplicas(g))
	}
	return weight
}

// undoRemoval keeps the groups that the planner is removing, with the shards that they still have, if the number of groups
// then suits the demand. It reports whether it has planned that. Groups that lack a replica are still removed.
func (p *planner) undoRemoval(d demand) bool {
	config := p.state.Config()
	// Only from level 8 on does a Rebalance keep a group.
	if !p.state.Has(protocol.Level8) || !config.Balancing {
		return false
	}
	b, kept := topology.Rebalance{Config: config.Num}, make(map[raft.GroupID]bool)
	fixed := topology.FixedShards(&p.state.Holds, config.Pinned)
	for i, assignment := range p.state.Shards {
		g, _ := p.state.Group(assignment.Group)
		if _, isFixed := slices.BinarySearch(fixed, shardmap.ShardID(i)); g.Leaving && !isFixed && p.missingReplicas(g) == 0 {
			b.Shards = append(b.Shards, topology.Reassigned{Shard: shardmap.ShardID(i), To: g.ID})
			kept[g.ID] = true
		}
	}
	groups := len(topology.ServingGroups(p.state)) + len(kept)
	if len(kept) == 0 || !p.suits(d, groups) {
		return false
	}
	p.add(b, "%v can use %d groups: %d are no longer removed, and keep %s", d, groups, len(kept), p.shardsText(b.Shards))
	return true
}

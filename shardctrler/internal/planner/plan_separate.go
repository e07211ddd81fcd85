package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file gives each shard its own group if a cluster is large for its number of shards. Otherwise each group would
// have only two or three shards, and the groups could not be made equally large.
//
// Shards are not split instead, because clients rely on their number, and a hot or large shard is usually one key or
// hash tag. The price is that at least three quarters of the shards move in one wave, and again on the way back.

// needsGroupPerShard reports whether the number of groups that the cluster needs exceeds half the number of shards, so
// that each shard should have its own group.
func (d demand) needsGroupPerShard() bool {
	return d.shards <= topology.GroupsMax/2 && 2*d.neededGroups() > float64(d.shards)
}

// hasGroupPerShard reports whether the shards have their own groups. Merging these would move most shards again, so only
// a surplus is a reason for it. Three quarters count as all, because a few new groups may have been lost before they had
// a leader.
func (d demand) hasGroupPerShard(current int) bool { return 4*current > 3*d.shards }

// separateShards adds groups until there is one for each shard, and reports whether it has planned that. It waits for
// nodes that restart, and until the result fits on the disks. Each move still starts only when there is room for its
// shard.
func (p *planner) separateShards(d demand) bool {
	if len(p.restarting) > 0 {
		return false
	}
	meanRoom := int64(0)
	for _, s := range p.liveCandidates {
		meanRoom += p.nodeUse(s.ID).roomAfterMoves() / int64(len(p.liveCandidates))
	}
	// This check saves a full cluster from computing the placement in every plan.
	if meanRoom >= p.sizes.usualBytes {
		if b := p.placeGroupPerShard(); !slices.ContainsFunc(b.Add, p.overfills) {
			p.add(b, "%v need a group for each shard: %d are added, and get %s", d, len(b.Add), p.shardsText(b.Shards))
			return true
		}
		p.layout = layoutOf(p.state, p.observed)
	}
	p.advise("%v need a group for each shard, but the disks are too full for the moves: add nodes, enlarge disks or delete data", d)
	return false
}

// overfills reports whether a node of a new group would lack room for another shard when all moves have ended.
func (view *clusterView) overfills(g topology.NewGroup) bool {
	return slices.ContainsFunc(g.Nodes, func(id raft.NodeID) bool { return view.nodeUse(id).roomAfterMoves() < view.sizes.usualBytes })
}

// placeGroupPerShard places the new groups, and counts their shards in the layout. Each existing group keeps its pinned
// shards, or, if it has none, the shard that would cost most to move.
func (view *clusterView) placeGroupPerShard() topology.Rebalance {
	d := view.newShardBalancer()
	b := topology.Rebalance{Config: view.state.Config().Num, Add: view.placeGroups(len(view.state.Shards) - len(d.serving))}
	shardCounts := make(map[raft.GroupID]int)
	for _, owner := range view.state.Config().Owners {
		shardCounts[owner]++
	}
	emptyGroups := slices.DeleteFunc(slices.Clone(d.serving), func(group *balancedGroup) bool { return shardCounts[group.id] > 0 })
	for i, g := range b.Add {
		emptyGroups = append(emptyGroups, &balancedGroup{id: view.state.LastGroup + 1 + raft.GroupID(i), nodes: g.Nodes})
	}
	for _, group := range d.serving {
		isPresent := func(shard shardmap.ShardID) bool { return view.state.Shards[shard].Group == group.id }
		slices.SortStableFunc(group.shards, func(a, b shardmap.ShardID) int { return falseFirst(isPresent(a), isPresent(b)) })
		for range min(len(group.shards), shardCounts[group.id]-1) {
			b.Shards = append(b.Shards, d.move(group, emptyGroups[len(b.Shards)], 0))
		}
	}
	slices.SortFunc(b.Shards, func(a, b topology.Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
	return b
}

// keepLastShards stops the shardBalancer from taking a group's only shard. That makes no two groups more equal, and a
// large shard would go back and forth between groups as their shares change.
func (view *clusterView) keepLastShards(d *shardBalancer) {
	for _, group := range d.serving {
		if view.groupUse(group.id).shardCount == 1 {
			group.shards = nil
		}
	}
}

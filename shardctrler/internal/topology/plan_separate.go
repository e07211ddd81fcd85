package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file gives each shard its own group if a cluster is large for its number of shards. Groups of two or three shards
// could not be equally large. Decision 37 in docs/decisions has the reasons.

// outgrowsShards reports whether the cluster needs more groups than half its shards.
func (d demand) outgrowsShards() bool { return 2*d.needed() > float64(d.shards) }

// separates reports whether each shard should have its own group. The argument current is the number of groups now.
func (p *planner) separates(d demand, current int) bool {
	switch {
	case !p.state.Has(protocol.Level5) || d.shards > groupsMax/2:
		return false
	case d.outgrowsShards():
		return true
	case 4*current <= 3*d.shards:
		// The shards do not have their own groups yet. The margin allows for a few new groups that were lost before
		// they had a leader.
		return false
	}
	// Going back moves most shards again, so missing nodes or reports must not cause it.
	anySizeKnown := slices.ContainsFunc(p.observed.Groups, func(g ObservedGroup) bool { return g.Size.Known })
	return shardsPerGroup*d.needed() > float64(d.shards) || d.down > 0 || !anySizeKnown
}

// separateShards adds groups until there is one for each shard, and reports whether it has planned that. It waits for
// nodes that restart, and until the result fits on the disks. Each move then waits for its own room.
func (p *planner) separateShards(d demand) bool {
	if len(p.restarting) > 0 {
		return false
	}
	room := int64(0)
	for _, s := range p.live {
		room += p.nodeUse(s.ID).roomAfterMoves() / int64(len(p.live))
	}
	// This check saves a full cluster from computing the placement in every plan.
	if room >= p.sizes.usual {
		if b := p.separation(); !slices.ContainsFunc(b.Add, p.overfills) {
			p.add(b, "%v need a group for each shard: %d are added, and get %s", d, len(b.Add), p.shardsText(b.Shards))
			return true
		}
		p.layout = layoutOf(p.state, p.observed)
	}
	p.advise("%v need a group for each shard, but the disks are too full for the moves: add nodes, enlarge disks or delete data", d)
	return false
}

// overfills reports whether a node of a new group would lack room for another shard when all moves have ended.
func (p *planner) overfills(g NewGroup) bool {
	return slices.ContainsFunc(g.Nodes, func(id raft.NodeID) bool { return p.nodeUse(id).roomAfterMoves() < p.sizes.usual })
}

// separation places the new groups, and counts their shards in the layout. Each old group keeps its pinned shards, or
// else the one that would cost most to move.
func (p *planner) separation() Rebalance {
	d := p.newDealer()
	b := Rebalance{Config: p.state.Config().Num, Add: p.placeGroups(len(p.state.Shards) - len(d.serving))}
	assigned := make(map[raft.GroupID]int)
	for _, owner := range p.state.Config().Owners {
		assigned[owner]++
	}
	empty := slices.DeleteFunc(slices.Clone(d.serving), func(group *dealerGroup) bool { return assigned[group.id] > 0 })
	for i, g := range b.Add {
		empty = append(empty, &dealerGroup{id: p.state.LastGroup + 1 + raft.GroupID(i), nodes: g.Nodes})
	}
	for _, group := range d.serving {
		isPresent := func(shard shardmap.ShardID) bool { return p.state.Shards[shard].Group == group.id }
		slices.SortStableFunc(group.shards, func(a, b shardmap.ShardID) int { return falseFirst(isPresent(a), isPresent(b)) })
		for range min(len(group.shards), assigned[group.id]-1) {
			b.Shards = append(b.Shards, d.move(group, empty[len(b.Shards)], 0))
		}
	}
	slices.SortFunc(b.Shards, func(a, b Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
	return b
}

// keepLastShards stops the dealer from emptying a group if there is one for each shard.
func (p *planner) keepLastShards(d *dealer) {
	if !p.state.Has(protocol.Level5) || len(d.serving) < len(p.state.Shards) {
		return
	}
	for _, group := range d.serving {
		if p.groupUse(group.id).shards == 1 {
			group.shards = nil
		}
	}
}

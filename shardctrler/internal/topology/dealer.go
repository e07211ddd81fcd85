package topology

import (
	"cmp"
	"slices"
	"sort"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// dealer moves shards from groups above their target weight to groups below it. Each move lowers the sum of the
// squared differences, so the process terminates. A group either gives or takes shards, never both.
type dealer struct {
	*layout
	// serving holds the serving groups, sorted by ID.
	serving []*dealerGroup
	// weight is the total weight of all shards.
	weight float64
	// loads holds the load of each shard. A group takes shards only up to a load of loadMax. If loads is nil, there
	// is no limit.
	loads   map[shardmap.ShardID]uint64
	loadMax uint64
}

// dealerGroup is the dealer's view of a serving group.
type dealerGroup struct {
	id raft.GroupID
	// nodes are the nodes that need room for the group's shards.
	nodes []raft.NodeID
	// shards are the shards that may move, lightest first.
	shards         []shardmap.ShardID
	weight, target float64
	load           uint64
	// leaves is true if the group must give away all its shards.
	leaves bool
	// full is true if the group takes no shards.
	full       bool
	gave, took bool
}

func (group *dealerGroup) surplus() float64 { return group.weight - group.target }

// newDealer returns a dealer with the shards as the config assigns them. The caller sets the targets.
func (p *planner) newDealer() *dealer {
	d, config := &dealer{layout: &p.layout}, p.state.Config()
	groups := make(map[raft.GroupID]*dealerGroup)
	for _, id := range p.state.servingGroups() {
		group := &dealerGroup{id: id, nodes: slices.DeleteFunc(slices.Clone(p.groupUse(id).nodes), p.draining), weight: p.groupUse(id).weight}
		groups[id] = group
		d.serving = append(d.serving, group)
		d.weight += group.weight
	}
	for i, owner := range config.Owners {
		if _, pinned := slices.BinarySearch(config.Pinned, shardmap.ShardID(i)); !pinned && groups[owner] != nil {
			groups[owner].shards = append(groups[owner].shards, shardmap.ShardID(i))
		}
	}
	for _, group := range d.serving {
		slices.SortFunc(group.shards, func(a, b shardmap.ShardID) int {
			// Among shards of equal weight, one that has not arrived yet leaves first, because that saves a move.
			absent := func(s shardmap.ShardID) bool { return p.state.Shards[s].Group != group.id }
			return cmp.Or(cmp.Compare(p.sizes.weight(a), p.sizes.weight(b)), falseFirst(absent(a), absent(b)), cmp.Compare(a, b))
		})
	}
	return d
}

// falseFirst compares two booleans, and orders false before true.
func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// deal moves at most the given number of shards, and returns the moves sorted by shard.
func (d *dealer) deal(limit int) (moved []Reassigned) {
	bySurplus := func(a, b *dealerGroup) int {
		return cmp.Or(cmp.Compare(a.surplus(), b.surplus()), cmp.Compare(a.id, b.id))
	}
	remaining := slices.SortedFunc(slices.Values(d.serving), bySurplus)
	for len(remaining) > 1 && len(moved) < limit {
		from, to := remaining[len(remaining)-1], remaining[0]
		movable := d.countWorthMoving(from, to)
		if from.took || movable == 0 {
			remaining = remaining[:len(remaining)-1]
			continue
		}
		i := d.choose(from, to, movable)
		remaining = remaining[1:]
		if to.gave || to.full || i < 0 {
			continue
		}
		moved = append(moved, d.move(from, to, i))
		remaining = remaining[:len(remaining)-1]
		for _, group := range []*dealerGroup{from, to} {
			position, _ := slices.BinarySearchFunc(remaining, group, bySurplus)
			remaining = slices.Insert(remaining, position, group)
		}
	}
	slices.SortFunc(moved, func(a, b Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
	return moved
}

// gainMin is the fraction by which a move must reduce the difference between two groups.
const gainMin = 0.1

// countWorthMoving returns how many shards of the source group are light enough that moving one would make the two
// groups more even.
func (d *dealer) countWorthMoving(from, to *dealerGroup) int {
	return d.countLighter(from, (1-gainMin/2)*(from.surplus()-to.surplus()))
}

// countLighter returns how many of a group's shards weigh at most weightMax.
func (d *dealer) countLighter(group *dealerGroup, weightMax float64) int {
	return sort.Search(len(group.shards), func(i int) bool { return d.sizes.weight(group.shards[i]) > weightMax })
}

// choose returns the index of the shard to move, among the first n shards of the source group. It picks the
// heaviest shard that takes neither group past its target, or else a lightest one. It returns -1 if the target
// group can take none of them.
func (d *dealer) choose(from, to *dealerGroup, n int) int {
	if !from.leaves {
		n = min(n, d.countLighter(from, max(d.sizes.weight(from.shards[0]), min(from.surplus(), -to.surplus()))))
	}
	for i, shard := range slices.Backward(from.shards[:n]) {
		if bytes := d.sizes.bytes[shard]; to.load+d.loads[shard] <= d.loadMax && d.mayAssign(from.nodes, to.nodes, bytes, bytes) {
			return i
		}
	}
	return -1
}

func (d *dealer) move(from, to *dealerGroup, i int) Reassigned {
	shard := from.shards[i]
	from.shards = slices.Delete(from.shards, i, i+1)
	from.weight -= d.sizes.weight(shard)
	to.weight += d.sizes.weight(shard)
	to.load += d.loads[shard]
	from.gave, to.took = true, true
	d.assign(from.nodes, to.nodes, d.sizes.bytes[shard])
	return Reassigned{Shard: shard, To: to.id}
}

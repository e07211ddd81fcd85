package topology

import (
	"cmp"
	"slices"
	"sort"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// dealer moves shards from groups that have more than their targets to groups that have less. Each move lowers
// the sum of the squares of the differences, so dealing comes to an end. A group either gives or takes.
type dealer struct {
	*layout
	hands  []*hand // ascending by ID
	weight float64 // of all shards
	// loads are those of the shards, and loadMax is the load up to which a group takes shards. Without loads,
	// there is no limit.
	loads   map[shardmap.ShardID]uint64
	loadMax uint64
}

// hand is a serving group while shards are dealt.
type hand struct {
	id             raft.GroupID
	nodes          []raft.NodeID      // that need room for its shards
	shards         []shardmap.ShardID // that may move, the lightest first
	weight, target float64
	load           uint64
	leaves         bool // it must give all its shards
	full           bool // it takes none
	gave, took     bool
}

func (h *hand) surplus() float64 { return h.weight - h.target }

// newDealer returns a dealer with the shards as the config assigns them. The caller sets the targets.
func (p *planner) newDealer() *dealer {
	d, config := &dealer{layout: &p.layout}, p.state.Config()
	hands := make(map[raft.GroupID]*hand)
	for _, id := range p.state.servingGroups() {
		h := &hand{id: id, nodes: slices.DeleteFunc(slices.Clone(p.of(id).nodes), p.draining), weight: p.of(id).weight}
		hands[id], d.hands = h, append(d.hands, h)
		d.weight += h.weight
	}
	for i, owner := range config.Owners {
		if _, pinned := slices.BinarySearch(config.Pinned, shardmap.ShardID(i)); !pinned && hands[owner] != nil {
			hands[owner].shards = append(hands[owner].shards, shardmap.ShardID(i))
		}
	}
	for _, h := range d.hands {
		slices.SortFunc(h.shards, func(a, b shardmap.ShardID) int {
			// Among equals, a shard that has not arrived yet leaves first, because that saves its move.
			absent := func(s shardmap.ShardID) bool { return p.state.Shards[s].Group != h.id }
			return cmp.Or(cmp.Compare(p.sizes.weight(a), p.sizes.weight(b)), falseFirst(absent(a), absent(b)), cmp.Compare(a, b))
		})
	}
	return d
}

// falseFirst orders booleans.
func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

// deal moves at most so many shards, and returns them in ascending order.
func (d *dealer) deal(most int) (moved []Reassigned) {
	bySurplus := func(a, b *hand) int { return cmp.Or(cmp.Compare(a.surplus(), b.surplus()), cmp.Compare(a.id, b.id)) }
	open := slices.SortedFunc(slices.Values(d.hands), bySurplus)
	for len(open) > 1 && len(moved) < most {
		from, to := open[len(open)-1], open[0]
		worth := d.worthMoving(from, to)
		if from.took || worth == 0 {
			open = open[:len(open)-1]
			continue
		}
		i := d.choose(from, to, worth)
		if open = open[1:]; to.gave || to.full || i < 0 {
			continue
		}
		moved = append(moved, d.move(from, to, i))
		open = open[:len(open)-1]
		for _, h := range []*hand{from, to} {
			at, _ := slices.BinarySearchFunc(open, h, bySurplus)
			open = slices.Insert(open, at, h)
		}
	}
	slices.SortFunc(moved, func(a, b Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
	return moved
}

// gainLeast is the part of the difference between two groups by which a move must lower it.
const gainLeast = 0.1

// worthMoving returns how many of a group's shards are so light that their move would even out the two.
func (d *dealer) worthMoving(from, to *hand) int {
	return d.lighter(from, (1-gainLeast/2)*(from.surplus()-to.surplus()))
}

// lighter returns how many of a group's shards have at most a weight.
func (d *dealer) lighter(h *hand, weight float64) int {
	return sort.Search(len(h.shards), func(i int) bool { return d.sizes.weight(h.shards[i]) > weight })
}

// choose returns the index of the heaviest shard, among the first n of a group, that takes neither group
// beyond its target; if there is none, that of a lightest one. It returns -1 if the other group can take none.
func (d *dealer) choose(from, to *hand, n int) int {
	if !from.leaves {
		n = min(n, d.lighter(from, max(d.sizes.weight(from.shards[0]), min(from.surplus(), -to.surplus()))))
	}
	for i, shard := range slices.Backward(from.shards[:n]) {
		if bytes := d.sizes.bytes[shard]; to.load+d.loads[shard] <= d.loadMax && d.mayAssign(from.nodes, to.nodes, bytes, bytes) {
			return i
		}
	}
	return -1
}

func (d *dealer) move(from, to *hand, i int) Reassigned {
	shard := from.shards[i]
	from.shards = slices.Delete(from.shards, i, i+1)
	from.weight -= d.sizes.weight(shard)
	to.weight += d.sizes.weight(shard)
	to.load += d.loads[shard]
	from.gave, to.took = true, true
	d.assign(from.nodes, to.nodes, d.sizes.bytes[shard])
	return Reassigned{Shard: shard, To: to.id}
}

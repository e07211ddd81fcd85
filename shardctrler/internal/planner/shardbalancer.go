package planner

import (
	"cmp"
	"slices"
	"sort"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// shardBalancer redistributes shards. It reassigns them from groups above their target
// weight to groups below it. A shard's weight measures its size; see the type sizes. Each move lowers the sum of the
// squared differences between the groups' weights and their targets, so the process terminates. A group either gives or
// takes shards, never both.
type shardBalancer struct {
	*layout
	// serving holds the serving groups, sorted by ID.
	serving []*balancedGroup
	// totalWeight is the total weight of all shards.
	totalWeight float64
	// mayMove says whether the load of a shard allows its move, and onMove learns of each move.
	mayMove func(shard shardmap.ShardID, from, to raft.GroupID) bool
	onMove  func(shard shardmap.ShardID, from, to raft.GroupID)
}

// balancedGroup is the shardBalancer's view of a serving group.
type balancedGroup struct {
	id raft.GroupID
	// nodes are the nodes that need room for the group's shards.
	nodes []raft.NodeID
	// shards are the shards that may move, lightest first.
	shards []shardmap.ShardID
	// weight is the total weight of the group's shards, and target is the weight that it should have.
	weight, target float64
	// isLeaving is true if the group must give away all its shards.
	isLeaving bool
	// isFull is true if the group takes no shards.
	isFull             bool
	hasGiven, hasTaken bool
}

// surplus returns how far the group is above its target weight. It is negative if the group is below.
func (group *balancedGroup) surplus() float64 { return group.weight - group.target }

// newShardBalancer returns a shardBalancer with the shards as the config assigns them. The caller sets the targets.
func (view *clusterView) newShardBalancer() *shardBalancer {
	return view.shardBalancerFrom(view.state.Config().Owners)
}

// shardBalancerFrom is like newShardBalancer, but starts from the given owners. One that differs from the config
// must be a serving group that has the shard.
func (view *clusterView) shardBalancerFrom(owners []raft.GroupID) *shardBalancer {
	d, config := &shardBalancer{layout: &view.layout}, view.state.Config()
	d.mayMove = func(shardmap.ShardID, raft.GroupID, raft.GroupID) bool { return true }
	d.onMove = func(shardmap.ShardID, raft.GroupID, raft.GroupID) {}
	groups := make(map[raft.GroupID]*balancedGroup)
	for _, id := range view.state.ServingGroups() {
		group := &balancedGroup{id: id, nodes: slices.DeleteFunc(slices.Clone(view.groupUse(id).nodes), view.isDraining), weight: view.groupUse(id).weight}
		groups[id] = group
		d.serving = append(d.serving, group)
		d.totalWeight += group.weight
	}
	fixed := view.state.Holds.FixedShards(config.Pinned)
	for i, owner := range owners {
		if assigned := config.Owners[i]; owner != assigned && groups[assigned] != nil {
			d.withdraw(shardmap.ShardID(i), groups[owner], groups[assigned])
		}
		if _, isFixed := slices.BinarySearch(fixed, shardmap.ShardID(i)); !isFixed && groups[owner] != nil {
			groups[owner].shards = append(groups[owner].shards, shardmap.ShardID(i))
		}
	}
	for _, group := range d.serving {
		slices.SortFunc(group.shards, func(a, b shardmap.ShardID) int {
			// Among shards of equal weight, one that has not arrived yet leaves first, because reassigning it before it
			// is copied saves a move.
			isAbsent := func(s shardmap.ShardID) bool { return view.state.Shards[s].Group != group.id }
			return cmp.Or(cmp.Compare(view.sizes.weight(a), view.sizes.weight(b)), falseFirst(isAbsent(a), isAbsent(b)), cmp.Compare(a, b))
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

// balance reassigns at most movesLimit shards, and returns them with their new groups, sorted by shard.
func (d *shardBalancer) balance(movesLimit int) (moved []topology.Reassigned) {
	bySurplus := func(a, b *balancedGroup) int {
		return cmp.Or(cmp.Compare(a.surplus(), b.surplus()), cmp.Compare(a.id, b.id))
	}
	remaining := slices.SortedFunc(slices.Values(d.serving), bySurplus)
	for len(remaining) > 1 && len(moved) < movesLimit {
		from, to := remaining[len(remaining)-1], remaining[0]
		movableCount := d.countWorthMoving(from, to)
		if from.hasTaken || movableCount == 0 {
			remaining = remaining[:len(remaining)-1]
			continue
		}
		i := d.choose(from, to, movableCount)
		remaining = remaining[1:]
		if to.hasGiven || to.isFull || i < 0 {
			continue
		}
		moved = append(moved, d.move(from, to, i))
		remaining = remaining[:len(remaining)-1]
		for _, group := range []*balancedGroup{from, to} {
			position, _ := slices.BinarySearchFunc(remaining, group, bySurplus)
			remaining = slices.Insert(remaining, position, group)
		}
	}
	slices.SortFunc(moved, func(a, b topology.Reassigned) int { return cmp.Compare(a.Shard, b.Shard) })
	return moved
}

// gainMin is the fraction by which a move must reduce the difference between two groups.
const gainMin = 0.1

// countWorthMoving returns how many shards of the source group are light enough that moving one would make the two
// groups more even.
func (d *shardBalancer) countWorthMoving(from, to *balancedGroup) int {
	return d.countLighter(from, (1-gainMin/2)*(from.surplus()-to.surplus()))
}

// countLighter returns how many of a group's shards weigh at most weightMax.
func (d *shardBalancer) countLighter(group *balancedGroup, weightMax float64) int {
	return sort.Search(len(group.shards), func(i int) bool { return d.sizes.weight(group.shards[i]) > weightMax })
}

// choose returns the index of the shard to move, among the first n shards of the source group. It picks the
// heaviest shard with which neither group overshoots its target weight, or else one of the lightest. It returns -1 if
// the receiving group can take none of them.
func (d *shardBalancer) choose(from, to *balancedGroup, n int) int {
	if !from.isLeaving {
		n = min(n, d.countLighter(from, max(d.sizes.weight(from.shards[0]), min(from.surplus(), -to.surplus()))))
	}
	for i, shard := range slices.Backward(from.shards[:n]) {
		if bytes := d.sizes.bytes[shard]; d.mayMove(shard, from.id, to.id) && d.mayAssign(from.nodes, to.nodes, bytes, bytes) {
			return i
		}
	}
	return -1
}

// move reassigns the shard at index i of one group to another group.
func (d *shardBalancer) move(from, to *balancedGroup, i int) topology.Reassigned {
	shard := from.shards[i]
	from.shards = slices.Delete(from.shards, i, i+1)
	from.weight -= d.sizes.weight(shard)
	to.weight += d.sizes.weight(shard)
	d.onMove(shard, from.id, to.id)
	from.hasGiven, to.hasTaken = true, true
	d.assign(from.nodes, to.nodes, d.sizes.bytes[shard])
	return topology.Reassigned{Shard: shard, To: to.id}
}

// withdraw takes back the move of a shard that the config has assigned to the group "to".
func (d *shardBalancer) withdraw(shard shardmap.ShardID, from, to *balancedGroup) {
	from.weight += d.sizes.weight(shard)
	to.weight -= d.sizes.weight(shard)
	d.assign(d.groupUse(from.id).nodes, d.groupUse(to.id).nodes, -d.sizes.bytes[shard])
}

package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// BalanceShards assigns the shards to groups, so that the numbers of shards differ by at most one, with the fewest
// moves from the given owners. If the shards do not divide evenly, the groups with the most shards keep one more.
// Pinned shards stay, and a group whose pinned shards exceed its share gets no others. The slices pinned and
// groups must be sorted, and there must be at least one group.
func BalanceShards(owners []raft.GroupID, pinned []shardmap.ShardID, groups []raft.GroupID) []raft.GroupID {
	quota := ShardQuotas(owners, pinned, groups)
	balanced := make([]raft.GroupID, len(owners))
	for _, shard := range pinned {
		g := owners[shard]
		quota[g]--
		balanced[shard] = g
	}
	for shard, g := range owners {
		if balanced[shard] == 0 && quota[g] > 0 {
			quota[g]--
			balanced[shard] = g
		}
	}
	next := 0
	for shard := range balanced {
		if balanced[shard] != 0 {
			continue
		}
		for quota[groups[next%len(groups)]] == 0 {
			next++
		}
		g := groups[next%len(groups)]
		quota[g]--
		balanced[shard] = g
		next++
	}
	return balanced
}

// ShardQuotas returns how many shards each group should have.
func ShardQuotas(owners []raft.GroupID, pinned []shardmap.ShardID, groups []raft.GroupID) map[raft.GroupID]int {
	shardCounts, pinnedCounts := make(map[raft.GroupID]int), make(map[raft.GroupID]int)
	for _, g := range owners {
		shardCounts[g]++
	}
	for _, shard := range pinned {
		pinnedCounts[owners[shard]]++
	}
	quota := make(map[raft.GroupID]int, len(groups))
	remaining, shardsLeft := slices.Clone(groups), len(owners)
	// A group whose pinned shards exceed its share keeps just those.
	for anyOverShare := true; anyOverShare; {
		anyOverShare = false
		share := shardsLeft / max(1, len(remaining))
		for _, g := range remaining {
			if pinnedCounts[g] > share {
				quota[g], anyOverShare = pinnedCounts[g], true
				shardsLeft -= pinnedCounts[g]
			}
		}
		remaining = slices.DeleteFunc(remaining, func(g raft.GroupID) bool { return quota[g] > 0 })
	}
	slices.SortFunc(remaining, func(a, b raft.GroupID) int {
		return cmp.Or(cmp.Compare(shardCounts[b], shardCounts[a]), cmp.Compare(a, b))
	})
	for i, g := range remaining {
		quota[g] = shardsLeft / len(remaining)
		if i < shardsLeft%len(remaining) {
			quota[g]++
		}
	}
	return quota
}

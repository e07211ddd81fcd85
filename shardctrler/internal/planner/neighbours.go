package planner

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// With the hash shardmap.Slots, neighbouring shards of one group form one range in the reply to CLUSTER SLOTS. So such a
// cluster prefers them wherever that costs nothing. No shard moves for this reason alone.

// neighbouringOwners is like firstOwners, but gives each group one run of shards.
func neighbouringOwners(shards, n int) []uint64 {
	owners := make([]uint64, shards)
	for i := range owners {
		owners[i] = uint64(i * n / shards)
	}
	return owners
}

// gatherNeighbours swaps the targets of moved shards of the usual size, so that each target gets neighbours. Each group
// gives and gets the same weight as before, and about as many bytes. The list must be sorted by shard, and no target may be a source.
func (view *clusterView) gatherNeighbours(moved []topology.Reassigned) []topology.Reassigned {
	if view.state.Policy.Hash != shardmap.Slots {
		return moved
	}
	var indexes []int
	var targets []raft.GroupID
	for i, m := range moved {
		if view.sizes.isNearlyUsual(m.Shard) {
			indexes = append(indexes, i)
			targets = append(targets, m.To)
		}
	}
	slices.Sort(targets)
	for k, i := range indexes {
		moved[i].To = targets[k]
	}
	return moved
}

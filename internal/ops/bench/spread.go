package bench

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// keysByShard groups the workload's keys by shard, so that a transaction can draw keys from different shards.
type keysByShard struct {
	// shards holds the key numbers of each non-empty shard. The shard of key 0 comes first.
	shards [][]int
}

// SpreadOver prepares transactions in a cluster with this sharding. It returns an error if
// the keys are in fewer shards than a transaction needs.
func (w *Workload) SpreadOver(sharding shardmap.Sharding) error {
	shards := sharding.Shards
	// position maps a shard to its index in s.shards plus 1. Zero means that the shard has no key yet.
	position := make([]int, shards)
	s := new(keysByShard)
	for key := range w.Keys {
		shard := sharding.Shard(keyName(key))
		if position[shard] == 0 {
			s.shards = append(s.shards, nil)
			position[shard] = len(s.shards)
		}
		s.shards[position[shard]-1] = append(s.shards[position[shard]-1], key)
	}
	switch {
	case w.Txn > shards:
		return fmt.Errorf("--txn %d: want at most %d, the number of shards", w.Txn, shards)
	case w.Txn > len(s.shards):
		return fmt.Errorf("--txn %d with --keys %d: want more keys; these are in %d of the shards", w.Txn, w.Keys, len(s.shards))
	}
	w.keysByShard = s
	return nil
}

// draw returns n keys from different shards. If hot is true, the first one is key 0.
func (s *keysByShard) draw(random *rand.Rand, n int, hot bool) []int {
	keys := make([]int, 0, n)
	candidates := s.shards
	if hot {
		keys = append(keys, 0)
		candidates = candidates[1:]
	}
	// Floyd's algorithm samples distinct numbers without building a list of all candidates.
	chosenShards := make([]int, 0, n)
	for last := len(candidates) - (n - len(keys)); last < len(candidates); last++ {
		shard := random.IntN(last + 1)
		if slices.Contains(chosenShards, shard) {
			shard = last
		}
		chosenShards = append(chosenShards, shard)
	}
	for _, shard := range chosenShards {
		keys = append(keys, candidates[shard][random.IntN(len(candidates[shard]))])
	}
	return keys
}

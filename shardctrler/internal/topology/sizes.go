package topology

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// GroupSize is the disk usage of a group's shards, as estimated by its leader's store.
type GroupSize struct {
	Known bool
	// Usual is the size in bytes of each shard that is not in Unusual.
	Usual uint64
	// Unusual is sorted by shard.
	Unusual []ShardSize
}

// ShardSize is the size of one shard.
type ShardSize struct {
	Shard shardmap.ShardID
	Bytes uint64
}

// sizes has the size of each shard, in bytes and as a weight.
//
// Bytes decide whether something fits on a disk. Weights decide whether groups are balanced. A store's estimate
// varies with flushes and compactions, but the hash spreads most data evenly over the shards, and will do the same
// with future data. So a shard has the weight 1 unless its size clearly differs from the usual one.
type sizes struct {
	// bytes is indexed by shard.
	bytes []int64
	usual int64
	// noise is the expected error of one shard's estimate.
	noise int64
}

// noiseBytes is by how much the estimates of all shards together may be wrong, mostly because the stores hold
// the latest writes in memory.
const noiseBytes = 256 << 20

// groupNoiseBytes is the noise of each group's estimate, because a store counts whole blocks of its files. An error
// of up to half this value, which is four blocks, changes no weight. With thousands of groups, the sum is more than
// noiseBytes.
const groupNoiseBytes = 128 << 10

// shardBytesMax limits a reported size, so that no sum overflows.
const shardBytesMax = 1 << 42

func sizesOf(s *State, o Observed) sizes {
	noise := max(noiseBytes, groupNoiseBytes*int64(len(s.Groups)))
	z := sizes{bytes: make([]int64, len(s.Shards)), noise: noise / int64(max(1, len(s.Shards)))}
	usual := make(map[raft.GroupID]int64, len(o.Groups))
	for _, g := range o.Groups {
		if g.Size.Known {
			usual[g.ID] = int64(min(g.Size.Usual, shardBytesMax))
		}
	}
	if len(usual) == 0 {
		return z
	}
	z.usual = medianShard(s, usual)
	for i, assignment := range s.Shards {
		bytes, known := usual[assignment.Group]
		if !known {
			bytes = z.usual
		}
		z.bytes[i] = bytes
	}
	for _, g := range o.Groups {
		for _, u := range g.Size.Unusual {
			if uint64(u.Shard) < uint64(len(s.Shards)) && s.Shards[u.Shard].Group == g.ID {
				z.bytes[u.Shard] = int64(min(u.Bytes, shardBytesMax))
			}
		}
	}
	return z
}

// medianShard returns the median size of the shards, given the usual size in each group.
func medianShard(s *State, usual map[raft.GroupID]int64) int64 {
	shards := s.shardCounts()
	var groups []raft.GroupID
	totalShards := 0
	for id := range usual {
		groups = append(groups, id)
		totalShards += shards[id]
	}
	slices.SortFunc(groups, func(a, b raft.GroupID) int { return cmp.Compare(usual[a], usual[b]) })
	shardsSoFar := 0
	for _, id := range groups {
		shardsSoFar += shards[id]
		if 2*shardsSoFar > totalShards {
			return usual[id]
		}
	}
	return 0
}

func (z *sizes) weight(shard shardmap.ShardID) float64 {
	ratio := float64(z.bytes[shard]+z.noise) / float64(z.usual+z.noise)
	if ratio < 1 {
		return 1 / dampen(1/ratio)
	}
	return dampen(ratio)
}

// dampen returns 1 for a ratio of up to 1.5, and the ratio itself from 2 on. It has no jump between them, so that a
// small change of an estimate has a small effect.
func dampen(ratio float64) float64 { return min(ratio, max(1, 2*ratio-2)) }

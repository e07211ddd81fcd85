package planner

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// sizes has the size of each shard, in bytes and as a weight.
//
// Bytes decide whether something fits on a disk. Weights decide whether groups are balanced. A store's estimate
// varies with flushes and compactions, but the hash spreads most data evenly over the shards, and will do the same
// with future data. So a shard has the weight 1 unless its size clearly differs from the usual one.
type sizes struct {
	// bytes is indexed by shard.
	bytes      []int64
	usualBytes int64
	// noise is the expected error of one shard's estimate.
	noise int64
}

// noiseBytes is by how much the estimates of all shards together may be wrong, mostly because the stores hold
// the latest writes in memory.
const noiseBytes = 256 << 20

// groupNoiseBytes is by how much each group's estimate may be wrong, because a store counts whole blocks of its files.
// Even an empty group touches a block in each level, and in each flushed file that awaits its compaction. An error of up
// to half this value (32 blocks) changes no weight. With hundreds of groups, the sum of these errors exceeds noiseBytes,
// and sizesOf uses the sum instead.
const groupNoiseBytes = 1 << 20

// shardBytesMax limits a reported size, so that no sum overflows.
const shardBytesMax = 1 << 42

func sizesOf(s *topology.State, o topology.Observed) sizes {
	noise := max(noiseBytes, groupNoiseBytes*int64(len(s.Groups)))
	z := sizes{bytes: make([]int64, len(s.Shards)), noise: noise / int64(max(1, len(s.Shards)))}
	usualByGroup := make(map[raft.GroupID]int64, len(o.Groups))
	for _, g := range o.Groups {
		if g.Size.Known {
			usualByGroup[g.ID] = int64(min(g.Size.Usual, shardBytesMax))
		}
	}
	if len(usualByGroup) == 0 {
		return z
	}
	z.usualBytes = medianShard(s, usualByGroup)
	for i, assignment := range s.Shards {
		bytes, known := usualByGroup[assignment.Group]
		if !known {
			bytes = z.usualBytes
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
func medianShard(s *topology.State, usualByGroup map[raft.GroupID]int64) int64 {
	shardCounts := s.ShardCounts()
	var groups []raft.GroupID
	totalShards := 0
	for id := range usualByGroup {
		groups = append(groups, id)
		totalShards += shardCounts[id]
	}
	slices.SortFunc(groups, func(a, b raft.GroupID) int { return cmp.Compare(usualByGroup[a], usualByGroup[b]) })
	shardsSoFar := 0
	for _, id := range groups {
		shardsSoFar += shardCounts[id]
		if 2*shardsSoFar > totalShards {
			return usualByGroup[id]
		}
	}
	return 0
}

// isNearlyUsual reports whether a shard's size is within a tenth of the usual one, apart from noise.
func (z *sizes) isNearlyUsual(shard shardmap.ShardID) bool {
	difference := z.bytes[shard] - z.usualBytes
	return z.weight(shard) == 1 && max(difference, -difference) <= z.usualBytes/10+z.noise
}

// weight returns the weight of a shard. It is 1 unless the shard's size clearly differs from the usual size.
func (z *sizes) weight(shard shardmap.ShardID) float64 {
	ratio := float64(z.bytes[shard]+z.noise) / float64(z.usualBytes+z.noise)
	if ratio < 1 {
		return 1 / dampen(1/ratio)
	}
	return dampen(ratio)
}

// dampen returns 1 for a ratio of up to 1.5, and the ratio itself from 2 on. It has no jump between them, so that a
// small change of an estimate has a small effect.
func dampen(ratio float64) float64 { return min(ratio, max(1, 2*ratio-2)) }

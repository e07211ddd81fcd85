package backupjob

import (
	"context"

	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/raft"
)

// groupSizes estimates the size of each group in bytes, or returns nil if there is no status. It uses the sizes on
// disk, although these are partly compressed. For exact sizes the leaders would have to read up to 200 MB of each
// group, which delays clients and evicts their data from the caches.
func groupSizes(ctx context.Context, cluster *admin.Client) map[raft.GroupID]int64 {
	s, err := cluster.Status(ctx, false /* shards */)
	if err != nil {
		return nil // The backup may still succeed.
	}
	sizes := make(map[raft.GroupID]int64)
	for _, group := range s.GetGroups() {
		sizes[raft.GroupID(group.GetId())] = int64(group.GetSize().GetBytes())
	}
	return sizes
}

// countRoundsMax limits the status requests of CountKeys. It needs several, because the nodes count only some shards for
// each request. It needs a limit, because a write makes them count a shard again.
const countRoundsMax = 100

// CountKeys returns the number of keys in the cluster, or -1 if it is unknown. If only some shards could be counted,
// the result is extrapolated.
func CountKeys(ctx context.Context, cluster *admin.Client) int64 {
	keys, countedShards, shardsTotal := int64(0), int64(0), int64(0)
	for range countRoundsMax {
		s, err := cluster.Status(ctx, true /* shards */)
		if err != nil {
			break
		}
		countedBefore := countedShards
		keys, countedShards, shardsTotal = 0, 0, int64(len(s.GetShards()))
		for _, shard := range s.GetShards() {
			if shard.GetKeys() >= 0 {
				keys += shard.GetKeys()
				countedShards++
			}
		}
		if countedShards == shardsTotal || countedShards <= countedBefore {
			break
		}
	}
	if countedShards == 0 {
		return -1
	}
	return keys * shardsTotal / countedShards
}

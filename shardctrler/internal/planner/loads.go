package planner

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// servedLoad returns the total load of the shards that a group serves.
func servedLoad(s *topology.State, g topology.ObservedGroup) uint64 {
	g.Loads = topology.ServedShardLoads(s.Shards, g.ID, g.Loads)
	return totalLoadOf(g)
}

// totalOf combines the operations and the bytes into one number.
func totalOf(l topology.ShardLoad) uint64 { return shardmap.Load(l.Reads, l.Writes, l.Bytes) }

// totalLoadOf is the load of all reported shards.
func totalLoadOf(g topology.ObservedGroup) (sum uint64) {
	for _, l := range g.Loads {
		sum += totalOf(l)
	}
	return sum
}

// loadText formats a load for a message.
func loadText(l topology.ShardLoad) string {
	return fmt.Sprintf("%d, from %d reads, %d writes and %d bytes a second", totalOf(l), l.Reads, l.Writes, l.Bytes)
}

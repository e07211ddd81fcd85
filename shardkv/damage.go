package shardkv

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// ShardsIn returns, in ascending order, the shards whose keys are stored in the range [lo, hi) of this node's replica of
// a group. A nil bound means no bound. other is true if the range also covers the group's own records, such as sessions,
// locks and the index of expiries.
//
// ShardsIn does not read the store, so it works for an unreadable range. It may name a shard that has no keys.
func (s *Server) ShardsIn(group raft.GroupID, lo, hi []byte) (shards []shardmap.ShardID, other bool) {
	for shard := range shardmap.ShardID(s.options.Shards()) {
		if machine.CoversKeysOf(shard, lo, hi) && s.hasCopy(group, shard) {
			shards = append(shards, shard)
		}
	}
	return shards, !machine.CoversOnlyKeys(lo, hi)
}

// hasCopy reports whether a group stores a shard. If the replica on this node cannot tell, the shard map decides.
func (s *Server) hasCopy(id raft.GroupID, shard shardmap.ShardID) bool {
	if g := s.group(id); g != nil {
		held, _, _, known := g.machine.owned.now(shard)
		return known && held.state != machine.ShardAbsent
	}
	return s.options.Owner == nil || s.options.Owner(shard) == id
}

package shardkv

import (
	"maps"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// batchFences tracks the fences that keep the keys of a batch across groups from changing between its fetch and its
// commit. The zero value stands for a batch without fences.
type batchFences struct {
	ticket uint64
	// shards has one shard of each group that may have a fence.
	shards map[raft.GroupID]shardmap.ShardID
	// isGivenUp is true if the batch must do without fences.
	isGivenUp bool
}

// cover prepares a fetch that leaves fences on its keys.
func (f *batchFences) cover(s *Server, keys [][]byte) {
	if f.ticket == 0 {
		f.ticket = max(s.options.Random(), 1)
		f.shards = make(map[raft.GroupID]shardmap.ShardID)
	}
	for _, key := range keys {
		shard := s.shardOf(key)
		f.shards[s.owner(shard)] = shard
	}
}

// ticketFor returns the ticket for the commit of an entry, and notes its groups.
func (f *batchFences) ticketFor(s *Server, entry *machine.ProgramBatch) uint64 {
	if f.ticket != 0 {
		for _, part := range entry.Parts {
			f.shards[s.owner(part.Shard)] = part.Shard
		}
	}
	return f.ticket
}

// lift ends the fences. It ignores failures, because fences also end by themselves.
func (f *batchFences) lift(s *Server) {
	if f.ticket == 0 {
		return
	}
	for _, shard := range slices.Sorted(maps.Values(f.shards)) {
		q := &flotillav1.Request{
			Shard: uint64(shard), TimeoutMs: uint32(leader.FenceIdleMax.Milliseconds()),
			Txn: &flotillav1.Txn{Step: flotillav1.Txn_LIFT, Ticket: f.ticket},
		}
		s.options.Send(q, func(*flotillav1.Response, error) {})
	}
}

// giveUp lifts the fences, and keeps the batch from setting new ones.
func (f *batchFences) giveUp(s *Server) {
	f.lift(s)
	*f = batchFences{isGivenUp: true}
}

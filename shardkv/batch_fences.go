package shardkv

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// batchFences tracks the fences of a batch of Redis commands that uses keys of several groups. A fence makes other writers
// of a key wait, so that the key does not change between the batch's read (fetch) and its commit. The batch's requests carry
// a random ticket, which lets them pass its own fences. A lift is the request that removes the fences with a ticket. The
// zero value stands for a batch without fences.
type batchFences struct {
	ticket uint64
	// shards has the shards to which a lift is sent.
	shards []shardmap.ShardID
	// groups lists the groups that already get a lift.
	groups []raft.GroupID
	// isGivenUp is true if the batch must do without fences.
	isGivenUp bool
}

// cover prepares a fetch that leaves fences on its keys.
func (f *batchFences) cover(s *Server, keys [][]byte) {
	if f.ticket == 0 {
		f.ticket = max(s.options.Random(), 1)
	}
	for _, key := range keys {
		f.note(s, s.shardOf(key))
	}
}

// ownLiftsMax is how many shards of a batch get their own lift. Further shards share one lift per group. Such a batch
// can miss a fence if one of its shards moves. That fence then ends by itself.
const ownLiftsMax = 16

// note records a shard that may get a fence. One lift for each group is not enough, because the node's map lags behind
// a move: the shard may be in another group than the map says.
func (f *batchFences) note(s *Server, shard shardmap.ShardID) {
	if group := s.owner(shard); !slices.Contains(f.groups, group) {
		f.groups = append(f.groups, group)
	} else if len(f.shards) >= ownLiftsMax {
		return
	}
	if !slices.Contains(f.shards, shard) {
		f.shards = append(f.shards, shard)
	}
}

// ticketFor returns the ticket for the commit of an entry, and notes its shards.
func (f *batchFences) ticketFor(s *Server, entry *machine.ProgramBatch) uint64 {
	if f.ticket != 0 {
		for _, part := range entry.Parts {
			f.note(s, part.Shard)
		}
	}
	return f.ticket
}

// lift ends the fences. It ignores failures, because fences also end by themselves.
func (f *batchFences) lift(s *Server) {
	if f.ticket == 0 {
		return
	}
	for _, shard := range slices.Sorted(slices.Values(f.shards)) {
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

package shardkv

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
)

// An import, which replays the writes of another database, sends transactions with thousands of commands on
// keys of all groups. If such a batch fetched its keys from the other groups, it would have to run again
// for each level of the tree that stores a large collection. But nobody else writes during an import, so this node's
// replicas of the other groups are current as soon as they have applied the previous transaction. The batch
// therefore reads from them. That is only an optimization: the commit still compares the keys.

const (
	// catchUpMax limits the wait for the local replicas. If one is still behind then, the batch fetches that replica's
	// keys from its group.
	catchUpMax  = time.Second
	catchUpPoll = time.Millisecond
)

// catchUp waits for this node's replicas of other groups, and notes the shards that the batch can read from them.
func (b *batchRun) catchUp() {
	s := b.group.server
	if s.options.Manual || !b.MayUseCache() {
		return
	}
	ctx, cancel := context.WithTimeout(s.ctx, catchUpMax)
	defer cancel()
	shards := b.shardsByLocalReplica()
	b.CaughtUpShards = make(map[shardmap.ShardID]bool)
	for g, index := range readIndexes(ctx, shards) {
		for _, shard := range shards[g] {
			isCaughtUp := g.machine.owned.wasUnlockedSince(shard, index)
			for !isCaughtUp && tick.Sleep(ctx, catchUpPoll) == nil {
				isCaughtUp = g.machine.owned.wasUnlockedSince(shard, index)
			}
			b.CaughtUpShards[shard] = isCaughtUp
		}
	}
}

// shardsByLocalReplica returns the batch's shards that other groups serve, grouped by this
// node's replica of each group.
func (b *batchRun) shardsByLocalReplica() map[*group][]shardmap.ShardID {
	s, shards, seen := b.group.server, make(map[*group][]shardmap.ShardID), make(map[shardmap.ShardID]bool)
	for _, p := range b.Programs {
		for _, key := range p.Keys {
			shard := s.shardOf(key)
			if seen[shard] {
				continue
			}
			seen[shard] = true
			if g := s.group(s.owner(shard)); g != nil && g.id < b.group.id && g.machine.owned.serves(shard) {
				shards[g] = append(shards[g], shard)
			}
		}
	}
	return shards
}

// readIndexes asks each replica for a read index, and returns the indexes. It leaves out the replicas that fail, or
// have not responded when ctx ends. Each of the others has applied all that its group had committed before the call.
func readIndexes(ctx context.Context, replicas map[*group][]shardmap.ShardID) map[*group]raft.Index {
	type answer struct {
		group *group
		index raft.Index
		err   error
	}
	answers, indexes := make(chan answer, len(replicas)), make(map[*group]raft.Index)
	for g := range replicas {
		g.host().ReadIndex(g.id, multiraft.ReadOptions{Follower: true}, func(index raft.Index, err error) {
			answers <- answer{g, index, err}
		})
	}
	for range replicas {
		select {
		case a := <-answers:
			if a.err == nil {
				indexes[a.group] = a.index
			}
		case <-ctx.Done():
			return indexes
		}
	}
	return indexes
}

// wasUnlockedSince reports whether a shard has been without locks at some point since the given
// index, which must be applied. If so, the shard has the writes of all transactions that
// had prepared up to that index.
func (o *ownedShards) wasUnlockedSince(shard shardmap.ShardID, index raft.Index) bool {
	o.mu.RLock()
	defer o.mu.RUnlock()
	l := o.locks[shard]
	return !l.locked || l.since > index
}

// isPermanentlyRefused reports whether all programs of an import's batch were refused, and
// stale local reads cannot be the reason.
func (b *batchRun) isPermanentlyRefused(finished []*batches.Program) bool {
	mayBeStale := b.Fetched != nil && !b.NeedsSnapshot && !b.IsRestarted && len(finished) > 0
	return b.IsImport && !mayBeStale && !slices.ContainsFunc(finished, func(p *batches.Program) bool { return !p.IsRefused() })
}

package leader

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A batch of Redis commands on keys of several groups reads (fetches) its keys, runs, and commits. It fails if a key has
// changed meanwhile. The next batch therefore fetches with a transaction whose steps carry a ticket, a random ID. Each step
// leaves a full fence on its keys, which makes all writes, transactions and batches wait, except the commit with the same
// ticket. The batch removes (lifts) its fences when it ends.
//
// Fences are taken together with locks, and so in the same order. They exist only in the leader's memory. Losing one is
// safe, because the commit still compares all keys.

// FenceIdleMax is how long a full fence lasts after the last admitted step with its ticket. It ends the fences of a
// failed node, and the deadlock of a batch that needs further keys out of order. So a step that waits renews no fence.
const FenceIdleMax = time.Second

// FencesLifted ends the full fences that have a ticket.
type FencesLifted struct {
	input
	Ticket uint64
}

func (r *Request) ticket() uint64 {
	if r.Txn == nil {
		return 0
	}
	return r.Txn.Ticket
}

// fence returns the fence of the transaction's Prepare, or nil. txn may be nil.
func (txn *openTxn) fence() *holder {
	if txn == nil || txn.prepare == nil {
		return nil
	}
	return txn.prepare.waiter.Fence
}

// followsOwnFetch reports whether a step is blocked by a lock of its own batch, whose Resolve is on its way.
func (r *Request) followsOwnFetch(blocker *holder) bool {
	return blocker != nil && r.waiter.HasTicketOf(blocker.Owner.txn.fence())
}

func isFullFence(h *holder) bool { return h.Ticket != 0 }

// fullFences are the full fences in a lock table. Methods that end some return the requests that are then admitted.
type fullFences struct{ table *table }

// blocks reports whether a part of a batch's entry changes a key that has a full fence.
func (f fullFences) blocks(part machine.TxnPart) bool {
	return slices.ContainsFunc(part.Ops, func(op machine.Op) bool {
		return slices.ContainsFunc(f.table.HoldersOf(locks.Key{Shard: part.Shard, Name: string(op.Key)}), isFullFence)
	})
}

func (f fullFences) all() (fences []*holder) {
	for _, h := range f.table.Holders() {
		if isFullFence(h) {
			fences = append(fences, h)
		}
	}
	return fences
}

func (f fullFences) renew(ticket uint64) {
	if ticket == 0 {
		return
	}
	for _, h := range f.all() {
		if h.Ticket == ticket {
			h.Owner.fenceEnd = time.Time{}
		}
	}
}

func (f fullFences) lift(ticket uint64) (ready []*tableEntry) {
	for _, h := range f.all() {
		if h.Ticket == ticket {
			ready = append(ready, f.table.Release(h)...)
		}
	}
	return ready
}

// endIdle ends the full fences whose time is up. At a follower it ends all.
func (f fullFences) endIdle(now Now) (ready []*tableEntry) {
	for _, h := range f.all() {
		if h.Owner.fenceEnd.IsZero() {
			h.Owner.fenceEnd = now.Time.Add(FenceIdleMax)
		}
		if !now.IsLeader || !now.Time.Before(h.Owner.fenceEnd) {
			ready = append(ready, f.table.Release(h)...)
		}
	}
	return ready
}

// endMoved ends the full fences with a key whose shard has left the group. A lift follows that shard, and so would not
// come here.
func (f fullFences) endMoved(replica Replica) (ready []*tableEntry) {
	for _, h := range f.all() {
		if hasAnyLeft(h.Keys, replica) {
			ready = append(ready, f.table.Release(h)...)
		}
	}
	return ready
}

// hasAnyLeft reports whether the shard of one of the sorted keys is in another group. An arriving shard is not, because
// its requests are admitted before its activation is committed.
func hasAnyLeft(keys []locks.Key, replica Replica) bool {
	for i, k := range keys {
		if i > 0 && k.Shard == keys[i-1].Shard {
			continue
		}
		if state, _ := replica.State(k.Shard); !state.Serves() && state != machine.ShardImporting {
			return true
		}
	}
	return false
}

// onFenced ends a batch that would change a key with a full fence. As with a lock, programs wait, and frames refuse
// their commands on the key's shard.
func (b *Batch) onFenced(g *Group) {
	if !b.entry.IsFrameBatch {
		b.waitForKeys(g)
		return
	}
	isFenced := make(map[shardmap.ShardID]bool)
	for _, part := range b.entry.Parts {
		isFenced[part.Shard] = g.fences.blocks(part)
	}
	for _, p := range b.DonePrograms {
		for i := range p.Parts {
			part := &p.Parts[i]
			part.Skipped = part.Skipped || isFenced[shardmap.ShardID(part.Shard)]
		}
	}
	g.retry(b)
}

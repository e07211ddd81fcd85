package leader

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A read that finds a key locked by a transaction cannot tell its value: the transaction may have committed already, and
// only the group that decides it (its home) knows. So the read waits until the lock ends, and reads again from a new
// snapshot of the store (a view). An intent is the stored record of the transaction that holds the lock. A barrier keeps
// new locks off the keys of a waiting read.

// LockOn returns the intent behind a lock that a read has found in a view of the store. viewIndex is the
// view's log index. LockOn returns nil if the lock has since been released, or if the view is newer than the last
// EntriesCommitted input. Of several marks, it returns the oldest.
func (g *Group) LockOn(shard shardmap.ShardID, key []byte, viewIndex raft.Index) (oldest *machine.Intent) {
	for _, h := range g.lockTable.HoldersOf(locks.Key{Shard: shard, Name: string(key)}) {
		if txn := h.Owner.txn; txn != nil && txn.intent != nil && txn.intent.PrepareIndex <= viewIndex {
			oldest, viewIndex = txn.intent, txn.intent.PrepareIndex
		}
	}
	return oldest
}

// Intents returns the unresolved intents that were prepared at or after firstIndex.
func (g *Group) Intents(firstIndex raft.Index) (intents []*machine.Intent) {
	for _, h := range g.lockTable.Holders() {
		if txn := h.Owner.txn; txn != nil && txn.intent != nil && txn.intent.PrepareIndex >= firstIndex {
			intents = append(intents, txn.intent)
		}
	}
	return intents
}

// onFoundLocked makes a read wait until a lock is released. At the leader, a read of several keys also blocks new locks
// on these keys until it has its next view. Otherwise it might never find all of them unlocked.
func (g *Group) onFoundLocked(in LockFound) {
	r := in.Request
	if r.state == answered {
		return
	}
	g.endBarrier(r)
	if in.Lock == nil && r.IfHeld != Split {
		g.postpone(r)
		return
	}
	if !in.IsSingleKey {
		r.locksFound = min(r.locksFound, followerLocksMax) + 1
	}
	if r.waiter == nil {
		r.waiter = newWaiter(r, locks.Read)
	}
	w := r.waiter
	w.AwaitedHolder = g.holderOf(in.Lock)
	w.allowsFollower = in.IsSingleKey || !g.now.IsLeader
	w.Mode = locks.Read
	w.Keys = nil
	w.Spans = nil
	if !w.allowsFollower {
		w.Mode = locks.Barrier
		w.addKeys(in.Keys)
	}
	g.onHeld(r, w.AwaitedHolder)
}

// endBarrier lets locks pass a request. If a read has to wait again, it gets its old position in the queues.
func (g *Group) endBarrier(r *Request) {
	if r.waiter != nil {
		g.markReady(g.lockTable.Leave(&r.waiter.tableEntry))
	}
}

// Limits on how often a read is postponed. Without them, a read that can never succeed would use a whole processor
// until its time is up, even if its client has left.
const (
	// urgentPostponementsMax is the number of retries that follow each other without a pause. Later ones wait for the
	// regular ticks.
	urgentPostponementsMax = 64
	// After postponementsMax retries, the client has to try again, if it still waits.
	postponementsMax = urgentPostponementsMax + 32
)

// postpone retries a read at the next tick. An immediate retry would find the same lock again.
func (g *Group) postpone(r *Request) {
	if r.postponements == postponementsMax {
		g.fail(r, refusal(Busy, "the keys were changing each time that they were read"))
		return
	}
	r.postponements++
	g.postponed = append(g.postponed, r)
	if r.postponements > urgentPostponementsMax {
		g.requestTicks(TickRegularly)
	} else {
		g.requestTicks(TickAtOnce)
	}
}

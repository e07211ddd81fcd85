package leader

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A read that finds a locked key cannot tell what its value is: the transaction may have been decided already, and only
// its home knows. So the read waits until the lock ends, and reads again.

// LockOn finds the transaction that has locked a key which is locked in a view of the store. applied is the index of
// the view. It returns nil if that lock has ended since, or if the view is newer than what is Committed.
func (g *Group) LockOn(shard shardmap.ShardID, key []byte, applied raft.Index) *machine.Intent {
	for _, h := range g.keys.HoldersOf(locks.Key{Shard: shard, Name: string(key)}) {
		if x := h.Owner.txn; x != nil && x.intent != nil && x.intent.Since <= applied {
			return x.intent
		}
	}
	return nil
}

// Intents returns the unresolved intents that were prepared at an index or later.
func (g *Group) Intents(from raft.Index) (intents []*machine.Intent) {
	for _, h := range g.keys.Holders() {
		if x := h.Owner.txn; x != nil && x.intent != nil && x.intent.Since >= from {
			intents = append(intents, x.intent)
		}
	}
	return intents
}

// Reading is what decides whether a read has to wait for a lock.
type Reading struct {
	OneKey bool
	Index  raft.Index // it sees at least the entries through here
	// Since is the group's time from which on it may miss writes. It is 0 if it must see all.
	Since int64
}

// Passes reports whether a read may take the value of a key from before its lock, and at which time of the group. now
// is that of its view. lock may be nil.
//
// If the transaction has locked the key after the read began, it was not decided then. So the value before the lock
// was current at that time. This is enough only for a read of one key: several values must have been there at the same
// time. It lets a key be read that is always locked.
func (r Reading) Passes(lock *machine.Intent, now int64) (time int64, passes bool) {
	switch {
	case lock == nil:
		return now, false
	case r.OneKey && lock.Since > r.Index:
		return lock.Time, true
	}
	return now, r.Since != 0 && lock.Time >= r.Since
}

// foundLocked makes a read wait until a lock has ended. At the leader, a read of several keys also holds up later
// locks of them. Otherwise it might never find all of them free.
func (g *Group) foundLocked(in FoundLocked) {
	r := in.Request
	if r.state == answered {
		return
	}
	if in.Lock == nil && r.IfHeld != Split {
		g.postpone(r)
		return
	}
	if !in.OneKey {
		r.locksFound = min(r.locksFound, followerLocksMax) + 1
	}
	if r.waiter == nil {
		r.waiter = newWaiter(r, locks.Read)
	}
	switch w := r.waiter; {
	case in.OneKey || in.Keys == nil || !g.now.Leads:
		w.anyReplica, w.Until = true, g.holderOf(in.Lock)
	case w.Mode != locks.Barrier:
		w.Mode, w.anyReplica, w.Until = locks.Barrier, false, nil
		w.needs(in.Keys)
	}
	g.onHeld(r, g.holderOf(in.Lock))
}

// postpone lets a read proceed with the next tick. At once, it would only find the same again.
func (g *Group) postpone(r *Request) {
	g.postponed = append(g.postponed, r)
	g.needsTicks(AtOnce)
}

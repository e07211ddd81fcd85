package shardkv

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A read that finds a locked key cannot tell what the key's value is: the transaction may have been
// decided already, and only its home knows. So the read waits until the lock ends, and reads again.
//
// There is an exception, so that a key that is always locked can be read. If the transaction has locked
// the key after the read began, it was not decided then. The value before the lock was current at that
// time, and it is still stored. This is enough only for a read of a single key: several values must
// have been there at the same time.

// waitsForLock makes a read wait if one of its keys is locked in the view, and it needs to know more. If it
// need not wait, time is the group's time at which it has to be answered.
func (r *read) waitsForLock(
	view *statestore.View, now int64, applied raft.Index, inc machine.Incarnation,
) (waits bool, time int64, err error) {
	name, locked, err := r.request.LockedKey(view, r.shard, inc)
	if !locked || err != nil {
		return false, now, err
	}
	switch lock := r.group.lockOn(r.shard, name, applied); {
	case lock != nil && r.isGet() && lock.Since > r.index:
		return false, lock.Time, nil
	case lock != nil && r.stale > 0 && lock.Time >= r.group.host().GroupClock(r.group.id)-r.stale.Milliseconds():
		return false, now, nil
	default:
		r.foundLocked(lock)
		return true, now, nil
	}
}

// lockOn is leader.Group.LockOn.
func (g *group) lockOn(shard shardmap.ShardID, key []byte, applied raft.Index) (lock *machine.Intent) {
	g.inspect(func(l *leader.Group) { lock = l.LockOn(shard, key, applied) })
	return lock
}

// foundLocked hands a read that has found a locked key to the leader. lock is nil if the leader does not know it.
func (r *read) foundLocked(lock *machine.Intent) {
	in := leader.FoundLocked{Request: &r.call.Request, Lock: lock, OneKey: r.isGet()}
	if q := &r.request; r.program == nil { // a script may use keys that it does not name
		in.Keys = []machine.TxnPart{{Shard: r.shard, Compares: q.Compares, Ops: q.Ops, Otherwise: q.Otherwise}}
		for i := range r.parts {
			in.Keys = append(in.Keys, machine.TxnPart{Shard: r.parts[i].Shard, Ops: r.parts[i].Query.Ops})
		}
	}
	r.call.stepped = true
	r.group.step(in)
}

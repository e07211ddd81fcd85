package shardkv

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A read that finds a locked key cannot tell what the key's value is: the transaction may have been
// decided already, and only its home knows. So the read waits until the lock ends, and reads again.
//
// There is an exception, so that a key that is always locked can be read. If the transaction has locked
// the key after the read began, it was not decided then. The value before the lock was current at that
// time, and it is still stored. This is enough only for a read of a single key: several values must
// have been there at the same time. Such a read holds up later locks while it waits.

// followerLocksMax is how many locks a read of several keys may find at a follower, which cannot hold up
// later locks. After that the leader has to answer it.
const followerLocksMax = 3

// readWaits makes a read wait if one of its keys is locked in the view, and it needs to know more. If it
// need not wait, time is the group's time at which it has to be answered.
func (s *Server) readWaits(view *statestore.View, now int64, applied raft.Index, r *readyRead, inc machine.Incarnation) (waits bool, time int64, err error) {
	name, locked, err := r.request.LockedKey(view, r.shard, inc)
	if !locked || err != nil {
		return false, now, err
	}
	h, in := r.group.lockIn(applied, locks.Key{Shard: r.shard, Name: string(name)})
	switch {
	case h == nil:
		s.readAgain(r)
	case r.isGet() && in.Since > r.index:
		return false, in.Time, nil
	case r.stale > 0 && in.Time >= (*s.host.Load()).GroupClock(r.group.id)-r.stale.Milliseconds():
		return false, now, nil
	default:
		s.readWhenFree(r, h)
	}
	return true, now, nil
}

// lockIn finds who has locked a key that is locked in a view of the group. It returns nil if that lock
// has ended since, or if the view is newer than what is known.
func (g *group) lockIn(applied raft.Index, key locks.Key) (*openTxn, *machine.Intent) {
	g.txns.mu.Lock()
	defer g.txns.mu.Unlock()
	for _, h := range g.txns.HoldersOf(key) {
		if x, is := h.Owner.(*openTxn); is && x.intent != nil && x.intent.Since <= applied {
			return x, x.intent
		}
	}
	return nil, nil
}

// readAgain reads again soon.
func (s *Server) readAgain(r *readyRead) {
	t := &r.group.txns
	t.mu.Lock()
	t.ready = append(t.ready, &waiter{group: r.group, call: r.call, run: func() { s.queueRead(r) }})
	t.updateBusy()
	t.mu.Unlock()
	s.txns.look(r.group, true)
}

// readWhenFree makes a read wait until a lock has ended. A nearby read waits at the leader, where it ends first.
func (s *Server) readWhenFree(r *readyRead, x *openTxn) {
	if r.call.nearby {
		s.answer(r.call, s.leaderOnly(r.group.id))
		return
	}
	host := *s.host.Load()
	leads := s.leads(host, r.group.id)
	r.locks++
	if r.locks > followerLocksMax && !leads && !r.isGet() {
		s.answer(r.call, s.failure(host, r.group.id, multiraft.ErrNotLeader))
		return
	}
	w := r.call.waiter.Load()
	if w == nil || w.program != nil {
		w = &waiter{group: r.group, call: r.call, run: func() { s.queueRead(r) }}
	}
	t := &r.group.txns
	t.mu.Lock()
	if r.isGet() || !leads || r.program != nil { // a script may use keys that it does not name
		w.anywhere, w.Until = true, &x.Holder
		if w.Mode != locks.Barrier {
			w.Mode = locks.Read
		}
	} else if w.Mode != locks.Barrier {
		w.Mode, w.anywhere, w.Until = locks.Barrier, false, nil
		w.name(r.shard, r.request.Compares, r.request.Ops, r.request.Otherwise)
		for i := range r.parts {
			w.name(r.parts[i].Shard, nil, r.parts[i].Query.Ops)
		}
		w.Keys = locks.Once(w.Keys)
	}
	t.mu.Unlock()
	s.wait(w)
}

package leader

import (
	"bytes"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Limits of a lock table. Beyond them, requests that would wait are refused.
const (
	waitersMax     = 16_384
	waiterBytesMax = 2 * limits.CommandBytesMax
)

// waiter is the place of a request in a lock table.
type waiter struct {
	locks.Waiter
	request *Request

	anyReplica bool      // a follower may answer it
	forShard   bool      // it waits for a shard that moves, and has not begun
	since      time.Time // when it began to wait for the shard
	until      time.Time // when the pace of the shard lets it go on
}

func newWaiter(r *Request, mode locks.Mode) *waiter {
	w := &waiter{request: r}
	w.Owner, w.Mode, w.Bytes = w, mode, r.Bytes
	return w
}

func waiterOf(w *locks.Waiter) *waiter { return w.Owner.(*waiter) }

// needs notes the keys and ranges that parts name. It copies them.
func (w *waiter) needs(parts []machine.TxnPart) *waiter {
	for i := range parts {
		shard := parts[i].Shard
		eachName(&parts[i], func(key []byte, s *machine.Span) bool {
			if s == nil {
				w.Keys = append(w.Keys, locks.Key{Shard: shard, Name: string(key)})
				return true
			}
			own := machine.Span{Start: bytes.Clone(s.Start), End: bytes.Clone(s.End), Prefix: bytes.Clone(s.Prefix)}
			w.Spans = append(w.Spans, locks.Span{Shard: shard, Span: own})
			return true
		})
	}
	w.Keys = locks.Once(w.Keys)
	return w
}

// eachName visits each key and each range of a part, until visit returns false. It reports whether it got to the end.
func eachName(p *machine.TxnPart, visit func(key []byte, span *machine.Span) bool) bool {
	for i := range p.Compares {
		if !visit(p.Compares[i].Key, nil) {
			return false
		}
	}
	for _, ops := range [...][]machine.Op{p.Ops, p.Otherwise} {
		for i := range ops {
			if o := &ops[i]; o.HasSpan() && !visit(nil, &o.Span) || !o.HasSpan() && !visit(o.Key, nil) {
				return false
			}
		}
	}
	return true
}

// isAnyHeld reports whether a key that the parts name has a holder. It allocates nothing.
func (g *Group) isAnyHeld(parts []machine.TxnPart) bool {
	for i := range parts {
		shard := parts[i].Shard
		if !eachName(&parts[i], func(key []byte, s *machine.Span) bool {
			if s != nil {
				return !g.keys.IsHeldIn(locks.Span{Shard: shard, Span: *s})
			}
			return len(g.keys.HoldersOf(locks.Key{Shard: shard, Name: string(key)})) == 0
		}) {
			return true
		}
	}
	return false
}

// enter lets a request go on if the keys of its waiter are free.
func (g *Group) enter(r *Request) {
	if g.closed != nil {
		g.fail(r, g.closed)
		return
	}
	if outcome, by := g.keys.Enter(&r.waiter.Waiter, false); outcome != locks.Admitted {
		g.onHeld(r, by)
		return
	}
	g.goOn(r)
}

// followerLocksMax is how many locks a read of several keys may find at a follower, which cannot hold up later locks.
// After that the leader has to answer it.
const followerLocksMax = 3

// onHeld decides what becomes of a request that needs a key which is held. It has had no effect. The table may have
// said so, the state machine when it applied the request or its batch, or the store to a read.
//
// r.waiter has the keys. by is their holder, if that is known.
func (g *Group) onHeld(r *Request, by *locks.Holder) {
	switch {
	case r.state == answered:
	case r.IfHeld == Split:
		g.closeAndRefuse(r, refusal(Apart, "a key is locked, or a shard has moved: send the operations one by one"))
	case r.IfHeld == AskLeader:
		g.fail(r, refusal(LeaderOnly, "a key is locked, and the lock ends at the leader first"))
	case r.locksFound > followerLocksMax && !g.now.Leads:
		g.fail(r, notLeader())
	case g.closed != nil:
		g.fail(r, g.closed)
	case r.IfHeld == Refuse || !hasRoom(&g.keys, r.waiter):
		g.fail(r, g.blockedBy(by))
	default:
		r.state = waiting
		admitted := g.keys.Retry(&r.waiter.Waiter) // if it has waited before, it keeps its position
		if g.markReady(admitted); !slices.Contains(admitted, &r.waiter.Waiter) {
			g.out.Counts.LockWaits++
			g.needsTicks(Regularly)
		}
		return
	}
	g.abandon(r)
}

// hasRoom reports whether a request may wait in a table.
func hasRoom(t *locks.Table, w *waiter) bool {
	requests, size := t.Size()
	fits := requests < waitersMax && size+w.Bytes <= waiterBytesMax
	return fits || requests == 0 || t.Has(&w.Waiter)
}

// isInTable reports whether a request waits in the table of keys.
func (g *Group) isInTable(r *Request) bool {
	return r.state == waiting && r.waiter != nil && g.keys.Has(&r.waiter.Waiter)
}

// markReady notes requests that the table of keys has admitted.
func (g *Group) markReady(admitted []*locks.Waiter) {
	for _, w := range admitted {
		g.ready = append(g.ready, waiterOf(w).request)
	}
}

// continueReady carries out the requests that need not wait any more, in their order.
func (g *Group) continueReady() {
	for i := 0; i < len(g.ready); i++ { // each may add others
		g.goOn(g.ready[i])
	}
	g.ready = emptied(g.ready)
}

// goOn carries out a request that the table of keys has admitted.
func (g *Group) goOn(r *Request) {
	switch {
	case r.state == answered:
		g.abandon(r)
	case r.waiter != nil && r.waiter.forShard:
		r.waiter = nil
		g.begin(r, nil)
	case r.Kind == Run:
		g.schedule(r, false)
	case r.Kind == Read || r.Kind == Drain:
		g.proceed(r)
	default:
		g.commit(r)
	}
}

// refuseAll refuses requests that wait. None of them goes on because an earlier one has left.
func (g *Group) refuseAll(all []*locks.Waiter, why error) {
	for _, w := range all {
		g.keys.Refuse(w) // it only marks the request, so it does not matter in which table that is
	}
	for _, w := range all {
		g.fail(waiterOf(w).request, why)
	}
}

// blockedBy refuses a request because of what it waits for. holder is nil if that is another request, or not known.
func (g *Group) blockedBy(holder *locks.Holder) *Refusal {
	if holder != nil {
		switch x := holder.Owner.(type) {
		case *Program:
			return refusal(Busy, "commands on the same keys come first")
		case *arrival:
			return refusal(Busy, "shard %d is moving here, and is not served yet", x.shard)
		case *pace:
			return refusal(Busy, "shard %d is moving, and other requests for it come first", x.shard)
		case *openTxn:
			if x.intent != nil {
				const text = "a transaction on several shards has locked a key, and waits for %s"
				return refusal(Locked, text, g.nameOfOwner(x.intent.Home.Shard))
			}
		}
	}
	return refusal(Locked, "other transactions on several shards need the same keys")
}

// LockOn finds the transaction that has locked a key which is locked in a view of the store. applied is the index of
// the view. It returns nil if that lock has ended since, or if the view is newer than what is Committed.
func (g *Group) LockOn(shard shardmap.ShardID, key []byte, applied raft.Index) *machine.Intent {
	for _, h := range g.keys.HoldersOf(locks.Key{Shard: shard, Name: string(key)}) {
		if x, is := h.Owner.(*openTxn); is && x.intent != nil && x.intent.Since <= applied {
			return x.intent
		}
	}
	return nil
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

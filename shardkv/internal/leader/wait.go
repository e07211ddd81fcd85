package leader

import (
	"bytes"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Limits of a lock table. Beyond them, requests that would wait are refused.
const (
	waitersMax     = 16_384
	waiterBytesMax = 2 * limits.CommandBytesMax
)

// The types of the group's lock tables.
type (
	table  = locks.Table[owner, *waiter]
	holder = locks.Holder[owner, *waiter]
	queued = locks.Waiter[owner, *waiter]
)

// owner is what a holder stands for. One field is set.
type owner struct {
	txn   *openTxn
	batch *Batch
	other string // of a fence or a shard that moves: what a request is told that has waited in vain
}

// waiter is the place of a request in a lock table.
type waiter struct {
	queued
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
	if outcome, by := g.keys.Enter(&r.waiter.queued, false); outcome != locks.Admitted {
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
// r.waiter has the keys. by is their holder, if that is known. A frame never gets here, because it leaves such commands
// out. They come again as requests of their own.
func (g *Group) onHeld(r *Request, by *holder) {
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
		admitted := g.keys.Retry(&r.waiter.queued) // if it has waited before, it keeps its position
		if g.markReady(admitted); !slices.Contains(admitted, &r.waiter.queued) {
			g.out.Counts.LockWaits++
			g.needsTicks(Regularly)
		}
		return
	}
	g.abandon(r)
}

// hasRoom reports whether a request may wait in a table.
func hasRoom(t *table, w *waiter) bool {
	requests, size := t.Size()
	fits := requests < waitersMax && size+w.Bytes <= waiterBytesMax
	return fits || requests == 0 || t.Has(&w.queued)
}

// isInTable reports whether a request waits in the table of keys.
func (g *Group) isInTable(r *Request) bool {
	return r.state == waiting && r.waiter != nil && g.keys.Has(&r.waiter.queued)
}

// markReady notes requests that the table of keys has admitted.
func (g *Group) markReady(admitted []*queued) {
	for _, w := range admitted {
		g.ready = append(g.ready, w.Owner.request)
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
		g.schedule(r)
	case r.Kind == Read || r.Kind == Drain:
		g.proceed(r)
	default:
		g.commit(r)
	}
}

// refuseAll refuses requests that wait. None of them goes on because an earlier one has left.
func (g *Group) refuseAll(all []*queued, why error) {
	for _, w := range all {
		g.keys.Refuse(w) // it only marks the request, so it does not matter in which table that is
	}
	for _, w := range all {
		g.fail(w.Owner.request, why)
	}
}

// blockedBy refuses a request because of what it waits for. h is nil if that is another request, or not known.
func (g *Group) blockedBy(h *holder) *Refusal {
	switch {
	case h != nil && h.Owner.other != "":
		return &Refusal{Reason: Busy, Text: h.Owner.other}
	case h != nil && h.Owner.txn != nil && h.Owner.txn.intent != nil:
		const text = "a transaction on several shards has locked a key, and waits for %s"
		return refusal(Locked, text, g.nameOfOwner(h.Owner.txn.intent.Home.Shard))
	}
	return refusal(Locked, "other transactions on several shards need the same keys")
}

package leader

import (
	"bytes"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// This file makes requests wait for keys in the group's lock table. A holder has keys: it is a transaction, a running batch
// of programs (lists of Redis commands), a moving shard, or a fence, which reserves keys for a program that keeps losing
// conflicts. A full fence blocks reads too, except for requests with its ticket. A request that needs a held key is a
// waiter, and is admitted when its keys are free.

// Limits of a lock table. Beyond them, requests that would wait are refused.
const (
	waitersMax     = 16_384
	waiterBytesMax = 2 * limits.CommandBytesMax
)

// The types of the group's lock tables.
type (
	table      = locks.Table[lockOwner, *waiter]
	holder     = locks.Holder[lockOwner, *waiter]
	tableEntry = locks.Waiter[lockOwner, *waiter]
)

// lockOwner identifies who holds a lock. At most one field is set.
type lockOwner struct {
	txn   *openTxn
	batch *Batch
	// refusalText is set for a moving shard, and for a fence, which holds back writes in favour of a program. It is
	// the message for a request that gives up waiting.
	refusalText string
	// fenceEnd is when a full fence ends. If it is zero, the next tick sets it.
	fenceEnd time.Time
}

// waiter is a request's entry in a lock table.
type waiter struct {
	tableEntry
	request *Request

	// allowsFollower is true if a follower may serve the request.
	allowsFollower bool
	// waitsForShard is true if the request has not begun, and waits for a moving shard.
	waitsForShard bool
	// waitingSince is when the request began to wait for the shard.
	waitingSince time.Time
	// releaseTime is when a throttled request is released.
	releaseTime time.Time
	// barrierEnd is set once a program that has waited for a lock may run again. It holds back new locks until then at most.
	barrierEnd time.Time
}

func newWaiter(r *Request, mode locks.Mode) *waiter {
	w := &waiter{request: r}
	w.Owner = w
	w.Mode = mode
	w.Bytes = r.Bytes
	return w
}

// addKeys adds copies of the keys and ranges in parts to the waiter.
func (w *waiter) addKeys(parts []machine.TxnPart) *waiter {
	for i := range parts {
		shard := parts[i].Shard
		parts[i].EachName(func(key []byte, s *machine.Span) bool {
			if s == nil {
				w.Keys = append(w.Keys, locks.Key{Shard: shard, Name: string(key)})
				return true
			}
			spanCopy := machine.Span{Start: bytes.Clone(s.Start), End: bytes.Clone(s.End), Prefix: bytes.Clone(s.Prefix)}
			w.Spans = append(w.Spans, locks.Span{Shard: shard, Span: spanCopy})
			return true
		})
	}
	w.Keys = locks.SortUnique(w.Keys)
	return w
}

// isAnyHeld reports whether any key in parts has a holder. It does not allocate.
func (g *Group) isAnyHeld(parts []machine.TxnPart) bool {
	for i := range parts {
		shard := parts[i].Shard
		if !parts[i].EachName(func(key []byte, s *machine.Span) bool {
			if s != nil {
				return !g.lockTable.IsHeldIn(locks.Span{Shard: shard, Span: *s})
			}
			k := locks.Key{Shard: shard, Name: string(key)}
			return len(g.lockTable.HoldersOf(k)) == 0 && !g.lockTable.IsInHeldSpan(k)
		}) {
			return true
		}
	}
	return false
}

// enter continues a request if the keys of its waiter are free, and calls onHeld otherwise.
func (g *Group) enter(r *Request) {
	if g.closeErr != nil {
		g.fail(r, g.closeErr)
		return
	}
	if r.ticket() != 0 {
		r.waiter.Fence = &holder{Keys: r.waiter.Keys, Ticket: r.ticket()}
		g.requestTicks(TickRegularly)
	}
	if outcome, blocker := g.lockTable.Enter(&r.waiter.tableEntry, false /* mayWait */); outcome != locks.Admitted {
		g.onHeld(r, blocker)
		return
	}
	g.runAdmitted(r)
}

// followerLocksMax is how often a read of several keys may find a lock at a follower before it is sent to the leader. A
// follower cannot block new locks, so the read could starve there.
const followerLocksMax = 3

// onHeld applies r.IfHeld to a request that needs a locked key, and has had no effect so far. The lock may have been
// found in the lock table, by the state machine, or by a read of the store.
//
// r.waiter has the keys. blocker is their holder, or nil if unknown. Frames never get here: they skip the affected
// commands, which the client then resends as separate requests.
func (g *Group) onHeld(r *Request, blocker *holder) {
	switch {
	case r.state == answered:
	case r.IfHeld == Split:
		g.closeAndRefuse(r, refusal(SendSeparately, "a key is locked, or a shard has moved: send the operations one by one"))
	case r.IfHeld == AskLeader:
		g.fail(r, refusal(LeaderOnly, "a key is locked, and the lock ends at the leader first"))
	case r.locksFound > followerLocksMax && !g.now.IsLeader:
		g.fail(r, notLeader())
	case g.closeErr != nil:
		g.fail(r, g.closeErr)
	case (r.IfHeld == Refuse && !r.followsOwnFetch(blocker)) || !hasRoom(&g.lockTable, r.waiter):
		g.fail(r, g.refusalFor(blocker))
	default:
		r.state = waiting
		// A request that has waited before keeps its position.
		admitted := g.lockTable.Retry(&r.waiter.tableEntry)
		g.markReady(admitted)
		if !slices.Contains(admitted, &r.waiter.tableEntry) {
			g.out.Counts.LockWaits++
			g.requestTicks(TickRegularly)
		}
		return
	}
	g.abandon(r)
}

// hasRoom reports whether a request may wait in a table.
func hasRoom(t *table, w *waiter) bool {
	requests, size := t.Size()
	fits := requests < waitersMax && size+w.Bytes <= waiterBytesMax
	return fits || requests == 0 || t.Contains(&w.tableEntry)
}

// isInTable reports whether a request waits in the lock table g.lockTable.
func (g *Group) isInTable(r *Request) bool {
	return r.state == waiting && r.waiter != nil && r.waiter.barrierEnd.IsZero() && g.lockTable.Contains(&r.waiter.tableEntry)
}

// markReady schedules the requests that the lock table has admitted.
func (g *Group) markReady(admitted []*tableEntry) {
	for _, w := range admitted {
		g.ready = append(g.ready, w.Owner.request)
	}
}

// continueReady continues the requests in g.ready, in order.
func (g *Group) continueReady() {
	// g.ready may grow during the loop.
	for i := 0; i < len(g.ready); i++ {
		g.runAdmitted(g.ready[i])
	}
	g.ready = cleared(g.ready)
}

// runAdmitted continues a request that the lock table has admitted.
func (g *Group) runAdmitted(r *Request) {
	switch {
	case r.state == answered:
		g.abandon(r)
	case r.waiter != nil && r.waiter.waitsForShard:
		r.waiter = nil
		g.begin(r, nil)
	case r.Kind == RunProgram:
		if r.waiter != nil {
			r.waiter.barrierEnd = g.now.Time.Add(programBarrierMax)
			g.requestTicks(TickRegularly)
		}
		g.schedule(r)
	case r.Txn != nil && r.Txn.resolve != nil:
		g.resolve(r.Txn.resolve, r)
	case r.Kind == Read || r.Kind == Drain:
		g.proceed(r)
	default:
		g.fences.renew(r.ticket())
		g.commit(r)
	}
}

// programBarrierMax limits how long a program holds back new locks once its keys are free. That is enough to propose its
// entry. Without a limit, it could wait for a batch across groups, which waits for one of the transactions held back.
const programBarrierMax = 100 * time.Millisecond

func (g *Group) endLateBarriers() {
	for _, w := range g.lockTable.Waiters() {
		if end := w.Owner.barrierEnd; !end.IsZero() && !g.now.Time.Before(end) {
			g.endBarrier(w.Owner.request)
		}
	}
}

// refuseAll fails waiting requests. It marks all of them first, so that removing one cannot admit another.
func (g *Group) refuseAll(waiters []*tableEntry, err error) {
	for _, w := range waiters {
		// Refuse only marks the waiter, so it works for waiters of either lock table.
		g.lockTable.Refuse(w)
	}
	for _, w := range waiters {
		if w.Owner.barrierEnd.IsZero() {
			g.fail(w.Owner.request, err)
		} else {
			g.endBarrier(w.Owner.request) // The program no longer waits here, and may take effect.
		}
	}
}

// refusalFor returns the refusal for a request that the holder h blocks. h is nil if the blocker is another request, or
// unknown.
func (g *Group) refusalFor(h *holder) *Refusal {
	switch {
	case h != nil && h.Owner.refusalText != "":
		return &Refusal{Reason: Busy, Text: h.Owner.refusalText}
	case h != nil && h.Owner.txn != nil && h.Owner.txn.intent != nil:
		const text = "a transaction on several shards has locked a key, and waits for %s"
		return refusal(Locked, text, g.nameOfOwner(h.Owner.txn.intent.Home.Shard))
	}
	return refusal(Locked, "other transactions on several shards need the same keys")
}

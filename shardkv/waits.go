package shardkv

import (
	"bytes"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Limits of a lock table. A group has two: one for transactions and moving shards, and one for batches.
const (
	waitersMax     = 16_384
	waiterBytesMax = 2 * limits.CommandBytesMax
)

// waiter is a request in the lock table of its group. It may also wait for the results of a transaction that
// the group has decided.
type waiter struct {
	locks.Waiter
	group   *group
	call    *call
	run     func()        // carries the request out
	leave   func(*waiter) // is called when the call is answered
	program *program      // if it waits for a batch; then it is in the table of batches

	impatient bool      // it is refused instead of waiting
	anywhere  bool      // any replica may answer it
	since     time.Time // when it began to wait for a shard
	until     time.Time // when the pace of its shard lets it go on

	decided *decision               // it waits for the participants of this one
	results []*flotillav1.TxnAnswer // of those participants
}

// table is the one in which the request waits.
func (w *waiter) table() *locks.Table {
	if w.program != nil {
		return &w.group.txns.batches
	}
	return &w.group.txns.Table
}

// attach makes a request leave the lock table when its call is answered.
func (s *Server) attach(w *waiter) {
	if w.leave == nil { // otherwise other goroutines may read it
		w.Owner, w.leave = w, s.leaveTable
	}
	w.call.waiter.Store(w)
}

// wait carries a request out when its keys are free, at once if they are.
func (s *Server) wait(w *waiter) {
	t, table := &w.group.txns, w.table()
	s.attach(w)
	t.mu.Lock()
	if why := t.closed; why != nil {
		t.mu.Unlock()
		s.answer(w.call, why())
		return
	}
	if w.isOver() {
		t.forgetPrepare(w)
		t.mu.Unlock()
		return
	}
	outcome, holder := table.Enter(&w.Waiter, !w.impatient && t.hasRoom(w))
	if outcome == locks.Admitted && w.program != nil {
		w.joinBatch()
		w.Locks.Seats = 0
	}
	var refusal *flotillav1.Response
	if outcome == locks.Refused && w.program != nil {
		refusal = busy("too many commands wait for the same keys")
	} else if outcome == locks.Refused {
		refusal = s.blockedBy(holder)
	}
	t.updateBusy()
	t.mu.Unlock()
	switch {
	case outcome == locks.Admitted:
		s.runWaiter(w)
	case refusal != nil:
		s.answer(w.call, refusal)
	case w.program == nil:
		s.stats.lockWaits.Add(1)
		s.txns.look(w.group, false)
	}
}

// runWaiter carries out a request that need not wait any more. A program starts its whole batch.
func (s *Server) runWaiter(w *waiter) {
	if w.program != nil {
		s.startBatch(w.Locks.Owner.(*batch))
		return
	}
	w.run()
}

// hasRoom reports whether a request may wait.
func (t *transactions) hasRoom(w *waiter) bool {
	requests, size := w.table().Size()
	return requests == 0 || requests < waitersMax && size+w.Bytes <= waiterBytesMax || w.table().Has(&w.Waiter)
}

// retryIfLocked is called when the command of a request was answered. If a key was locked after all, the request
// waits again, unless its call is over.
//
// Whatever the answer is, the request does not hold its keys any more. If the command has locked them, their
// holder is committed by now, because commits are published before answers.
func (s *Server) retryIfLocked(w *waiter, locked bool) (waits bool) {
	if w.Mode != locks.Lock && !locked {
		return false
	}
	t := &w.group.txns
	t.mu.Lock()
	waits = locked && !w.impatient && !w.isOver() && t.closed == nil
	if waits {
		t.resume(t.Retry(&w.Waiter))
	} else {
		t.resume(t.Abandon(&w.Waiter))
		t.forgetPrepare(w)
	}
	t.updateBusy()
	t.mu.Unlock()
	s.continueRequests(w.group)
	if waits {
		s.txns.look(w.group, false)
	}
	return waits
}

// waitToWrite makes a write wait if one of its keys is held.
func (s *Server) waitToWrite(host Host, g *group, c *call, w *machine.Write, encoded []byte) (waits bool) {
	if !s.leads(host, g.id) {
		return false
	}
	t := &g.txns
	t.mu.Lock()
	held := t.isHeld(w)
	t.mu.Unlock()
	if held {
		s.wait(s.writeWaiter(host, g, c, w, encoded))
	}
	return held
}

// foundLocked makes a write wait that has found a key locked when it was applied.
func (s *Server) foundLocked(host Host, g *group, c *call, encoded []byte) {
	w := c.waiter.Load()
	if w == nil {
		if cmd, err := machine.DecodeCommand(encoded, nil); err == nil {
			if write, is := cmd.(*machine.Write); is {
				w = s.writeWaiter(host, g, c, write, encoded)
				s.attach(w)
			}
		}
	}
	if w == nil || !s.retryIfLocked(w, true) {
		s.answer(c, lockedAnswer("a transaction on several shards has locked a key"))
	}
}

func (s *Server) writeWaiter(host Host, g *group, c *call, w *machine.Write, encoded []byte) *waiter {
	x := &waiter{group: g, call: c, run: func() { s.commit(host, g, c, w.Shard, encoded) }}
	x.Bytes = len(encoded)
	x.name(w.Shard, w.Compares, w.Ops, w.Otherwise)
	x.Keys = locks.Once(x.Keys)
	return x
}

// name notes the keys and spans that a request names. In the end each key must be there once.
func (w *waiter) name(shard shardmap.ShardID, compares []machine.Compare, branches ...[]machine.Op) {
	for i := range compares {
		w.Keys = append(w.Keys, locks.Key{Shard: shard, Name: string(compares[i].Key)})
	}
	for _, ops := range branches {
		for i := range ops {
			if o := &ops[i]; o.HasSpan() {
				w.Spans = append(w.Spans, locks.Span{Shard: shard, Span: machine.Span{Start: bytes.Clone(o.Span.Start), End: bytes.Clone(o.Span.End), Prefix: bytes.Clone(o.Span.Prefix)}})
			} else {
				w.Keys = append(w.Keys, locks.Key{Shard: shard, Name: string(o.Key)})
			}
		}
	}
}

func keysOfParts(parts []machine.TxnPart) (keys []locks.Key) {
	for i := range parts {
		parts[i].EachKey(func(key []byte) { keys = append(keys, locks.Key{Shard: parts[i].Shard, Name: string(key)}) })
	}
	return locks.Once(keys)
}

// isHeld reports whether a key that the write names has a holder. It allocates nothing.
func (t *transactions) isHeld(w *machine.Write) bool {
	held := func(key []byte) bool { return len(t.HoldersOf(locks.Key{Shard: w.Shard, Name: string(key)})) > 0 }
	for i := range w.Compares {
		if held(w.Compares[i].Key) {
			return true
		}
	}
	for _, ops := range [...][]machine.Op{w.Ops, w.Otherwise} {
		for i := range ops {
			if o := &ops[i]; o.HasSpan() {
				if t.IsHeldIn(locks.Span{Shard: w.Shard, Span: o.Span}) {
					return true
				}
			} else if held(o.Key) {
				return true
			}
		}
	}
	return false
}

// isOver reports whether the call is answered. It may have been before it got its waiter.
func (w *waiter) isOver() bool { return w.Over() || w.call.answered.Load() }

// resume notes requests that can go on. Programs that have been admitted together run in one batch.
func (t *transactions) resume(going []*locks.Waiter) {
	for _, x := range going {
		if w := x.Owner.(*waiter); w.program == nil || w.joinBatch() {
			t.ready = append(t.ready, w)
		}
	}
	for _, x := range going {
		if x.Mode == locks.Lock {
			x.Locks.Seats = 0
		}
	}
}

// continueRequests carries out the requests that need not wait any more, in their order.
func (s *Server) continueRequests(g *group) {
	t := &g.txns
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.continuing {
		return // whoever does it also sees what was added since
	}
	t.continuing = true
	for len(t.ready) > 0 {
		w := t.ready[0]
		t.ready = t.ready[1:]
		t.mu.Unlock()
		s.runWaiter(w)
		t.mu.Lock()
	}
	t.continuing, t.ready = false, nil
	t.updateBusy()
}

// leaveTable removes a request that is answered from the lock table.
func (s *Server) leaveTable(w *waiter) {
	t := &w.group.txns
	t.mu.Lock()
	t.resume(w.table().Leave(&w.Waiter))
	t.forgetPrepare(w)
	if f := w.call.fence; f != nil {
		t.resume(t.Release(f))
		w.call.fence = nil
	}
	if w.decided != nil {
		t.unwant(w.decided, w)
	}
	t.updateBusy()
	t.mu.Unlock()
	s.continueRequests(w.group)
}

// closeWaits refuses the requests in the lock tables of a group, and those that would enter later.
func (s *Server) closeWaits(g *group, why func() *flotillav1.Response) {
	t := &g.txns
	t.mu.Lock()
	t.closed = why
	waiting := append(t.Waiters(), t.batches.Waiters()...)
	for _, w := range waiting {
		t.Refuse(w)
	}
	var decided []*waiter
	for _, x := range t.decisions.order {
		decided = append(decided, x.wants...)
	}
	t.mu.Unlock()
	for _, w := range waiting {
		s.answer(w.Owner.(*waiter).call, why())
	}
	for _, w := range decided {
		s.answer(w.call, resultsMissing("this node"))
	}
	s.continueRequests(g)
}

// lateAnswer is the answer to a call whose time is up while it waits in the lock table, or for the results of
// a transaction. It is nil for other calls.
func (s *Server) lateAnswer(c *call) *flotillav1.Response {
	w := c.waiter.Load()
	if w == nil || w.program != nil {
		return nil
	}
	t := &w.group.txns
	t.mu.Lock()
	defer t.mu.Unlock()
	if w.decided != nil && w.decided.left > 0 {
		return resultsMissing(s.ownerOf(w.decided.missing()))
	}
	holder := w.WaitsFor()
	if !t.Refuse(&w.Waiter) {
		return nil
	}
	return s.blockedBy(holder)
}

// blockedBy refuses a request because of what it waits for. holder is nil if that is another request.
func (s *Server) blockedBy(holder *locks.Holder) *flotillav1.Response {
	if holder == nil {
		return lockedAnswer("other transactions on several shards need the same keys")
	}
	switch x := holder.Owner.(type) {
	case *program:
		return busy("commands on the same keys come first")
	case *arrival:
		return busy("shard %d is moving here, and is not served yet", x.shard)
	case *pace:
		return busy("shard %d is moving, and other requests for it come first", x.shard)
	}
	return lockedAnswer(holder.Owner.(*openTxn).holdsKeys(s))
}

// holdsKeys says that a transaction has locked keys, and what it waits for.
func (x *openTxn) holdsKeys(s *Server) string {
	if x.intent == nil {
		return "other transactions on several shards need the same keys"
	}
	return "a transaction on several shards has locked a key, and waits for " + s.ownerOf(x.intent.Home.Shard)
}

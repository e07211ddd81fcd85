package leader

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// transactions tracks the transactions on several groups that hold or request locks in this one. They use two-phase commit:
// Prepare locks the keys in each participant group, Decide commits the decision in the home group, and Resolve applies it in
// the participants and releases their locks. An intent is what a participant stores until then.
type transactions struct {
	byNumber map[machine.TxnNumber]*openTxn
	// wasLeader is true if this replica was the leader at the last tick.
	wasLeader bool
	// nextCheckAt is when all transactions are checked next.
	nextCheckAt time.Time
}

// openTxn is a transaction that holds or requests locks in this group.
type openTxn struct {
	holder
	number machine.TxnNumber
	// intent is nil until this replica has committed the Prepare.
	intent *machine.Intent
	// prepare is the Prepare request. It is nil if another leader has proposed it.
	prepare *Request
	// arrivedAt is when prepare arrived.
	arrivedAt time.Time
	inDoubt   askTimer
}

// openTxn returns the transaction with the given number, and creates it if necessary.
func (g *Group) openTxn(number machine.TxnNumber, keys []locks.Key, spans []locks.Span) *openTxn {
	txn := g.txns.byNumber[number]
	if txn == nil {
		txn = &openTxn{number: number}
		txn.Owner.txn = txn
		txn.Keys, txn.Spans = keys, spans
		g.txns.byNumber[number] = txn
	}
	return txn
}

// holdingTxns returns the transactions that hold keys, the oldest first.
func (g *Group) holdingTxns() (txns []*openTxn) {
	for _, h := range g.lockTable.Holders() {
		if txn := h.Owner.txn; txn != nil {
			txns = append(txns, txn)
		}
	}
	return txns
}

// holderOf returns the holder of a lock, nil if the lock has ended.
func (g *Group) holderOf(lock *machine.Intent) *holder {
	if lock == nil || g.txns.byNumber[lock.Number] == nil {
		return nil
	}
	return &g.txns.byNumber[lock.Number].holder
}

// transact carries out a step of a transaction.
func (g *Group) transact(r *Request, command machine.Command) {
	switch c := r.decodedCommand(command).(type) {
	case *machine.Prepare:
		g.prepare(r, c)
	case *machine.Decide:
		r.mode = locks.Decide
		r.Txn.home = txnNumberOf(c.Shard, c.Session)
		r.Txn.participants = c.Participants
		g.commitWhenFree(r, c)
	case *machine.Resolve:
		g.resolve(c, r)
	case *machine.AskVerdict:
		if d := g.decisions.byHome[c.Home]; d != nil && !d.isForgotten {
			// A decision never changes, so it can be returned without a log entry. One that only collects results lacks its order.
			a := d.Answer()
			a.Moment = g.replica.Moment()
			g.answer(Answer{Request: r, Result: a})
			return
		}
		r.state = proposed
		g.out.Proposals = append(g.out.Proposals, Proposal{Command: r.Command, Urgent: true, Subject: r})
	}
}

func txnNumberOf(shard shardmap.ShardID, s machine.Session) machine.TxnNumber {
	return machine.TxnNumber{Shard: shard, ID: s.ID, Seq: s.Seq}
}

// prepare locks a participant's keys. A repeated Prepare is a heartbeat from the client. It may omit the parts, and is
// answered from memory.
func (g *Group) prepare(r *Request, c *machine.Prepare) {
	for i := 0; r.Txn.RunsPrograms && i < len(c.Parts); i++ {
		c.Parts[i].EachKey(func(key []byte) { g.programs.homes.Note(key, c.Home.Shard, g.now.Time) })
	}
	txn := g.txns.byNumber[txnNumberOf(c.Shard, c.Session)]
	if txn != nil && txn.IsHeld() {
		g.fences.renew(r.ticket())
	}
	switch {
	case txn != nil && txn.intent != nil:
		txn.inDoubt.grace = r.Txn.Grace
		txn.inDoubt.yields = r.Txn.Yields
		txn.inDoubt.postpone(g.now.Time)
		a := txn.intent.Answer()
		a.Moment = g.replica.Moment()
		g.answer(Answer{Request: r, Result: a})
	case len(c.Parts) == 0:
		g.fail(r, refusal(Locked, "the group has no locks of this transaction yet"))
	case txn != nil:
		// Refuse the duplicate, so that the first Prepare keeps its position in the queue.
		g.fail(r, refusal(Locked, "the transaction is waiting in line for its locks"))
	default:
		r.mode = locks.Lock
		r.waiter = newWaiter(r, locks.Lock).addKeys(c.Parts)
		txn = g.openTxn(txnNumberOf(c.Shard, c.Session), r.waiter.Keys, r.waiter.Spans)
		txn.IsMark = c.IsShared
		txn.prepare = r
		txn.arrivedAt = g.now.Time
		txn.inDoubt.grace = r.Txn.Grace
		txn.inDoubt.yields = r.Txn.Yields
		r.waiter.LockHolder = &txn.holder
		g.enter(r)
	}
}

// abandon releases the keys and the fence of a Prepare that will not be proposed again, unless it was committed.
func (g *Group) abandon(r *Request) {
	if r.mode == locks.Lock {
		if fence := r.waiter.Fence; fence != nil && !r.waiter.LockHolder.Committed {
			g.markReady(g.lockTable.Release(fence))
		}
		g.markReady(g.lockTable.Abandon(&r.waiter.tableEntry))
		g.forgetPrepare(r)
	}
}

// forgetPrepare forgets the transaction of a Prepare that neither holds keys nor waits for them.
func (g *Group) forgetPrepare(r *Request) {
	if r.mode != locks.Lock {
		return
	}
	txn := r.waiter.LockHolder.Owner.txn
	if g.txns.byNumber[txn.number] == txn && txn.prepare == r && !txn.IsHeld() && !g.isWaiting(txn) {
		delete(g.txns.byNumber, txn.number)
	}
}

// isWaiting reports whether the Prepare of a transaction is queued for its keys.
func (g *Group) isWaiting(txn *openTxn) bool {
	return txn != nil && txn.prepare != nil && g.lockTable.Contains(&txn.prepare.waiter.tableEntry)
}

// answerDecide answers a Decide. If its client wants the participants' results, it waits until they have confirmed.
func (g *Group) answerDecide(r *Request, a *machine.Answer) {
	isCommitted := a.Refused == machine.CodeOK && a.Verdict != machine.VerdictAborted
	if isCommitted && !a.Replayed {
		g.out.Counts.TxnsCommitted += uint64(max(r.Txn.Members, 1))
		if r.Txn.Members > 1 {
			g.out.Counts.TxnBundles++
		}
	}
	switch {
	case !isCommitted || !r.Txn.WantsResults || len(r.Txn.participants) == 0:
		g.answer(Answer{Request: r, Result: a})
	case g.closeErr != nil || r.state == answered:
		g.fail(r, resultsMissing("this node"))
	default:
		r.Txn.result = a
		g.collect(r)
	}
}

// resolution is a Resolve command in flight.
type resolution struct {
	number machine.TxnNumber
	// request is nil if the group resolves the transaction on its own, after asking the home group.
	request *Request
}

// awaitedBy returns the shared transaction whose release must be proposed before a Resolve, or nil. A commit without a turn
// only fetches results, so it waits for its own transaction.
func (t *transactions) awaitedBy(c *machine.Resolve) *openTxn {
	number := c.After
	if !c.HasTurn && c.Verdict != machine.VerdictAborted {
		number = c.Number
	}
	if txn := t.byNumber[number]; txn != nil && txn.IsMark && txn.intent != nil && !txn.IsReleasing() {
		return txn
	}
	return nil
}

// resolve proposes the home group's decision. Requests that wait for the transaction's keys are proposed right after
// it, without waiting for its commit.
func (g *Group) resolve(c *machine.Resolve, r *Request) {
	if previous := g.txns.awaitedBy(c); previous != nil && r != nil && g.now.IsLeader {
		// After a refusal, each later Resolve would find its own predecessor in a backoff, for as long as the load lasts.
		r.Txn.resolve = c
		r.waiter = newWaiter(r, locks.Decide)
		r.waiter.AwaitedHolder = &previous.holder
		g.enter(r)
		return
	}
	if r != nil {
		r.state = proposed
	}
	g.proposeCommand(c, true /* urgent */, &resolution{c.Number, r})
	txn := g.txns.byNumber[c.Number]
	isAbort := c.Verdict == machine.VerdictAborted
	if txn != nil && txn.intent != nil && !txn.IsReleasing() {
		g.markReady(g.lockTable.SetReleasing(&txn.holder, true /* isProposed */))
		if isAbort {
			g.out.Counts.TxnsAborted++
		}
	}
	if fence := txn.fence(); isAbort && fence != nil {
		// The next attempt may wait in a lower group, and must hold nothing here meanwhile.
		g.markReady(g.lockTable.Release(fence))
	}
	if isAbort && g.isWaiting(txn) {
		// Remove the aborted Prepare from the queue, so that it does not block other requests.
		g.fail(txn.prepare, refusal(Locked, "the client has given the transaction up"))
	}
}

func (s *resolution) applied(g *Group, a *machine.Answer, err error) {
	if txn := g.txns.byNumber[s.number]; txn != nil && (err != nil || a.Refused != machine.CodeOK) {
		g.lockTable.SetReleasing(&txn.holder, false /* isProposed */)
	}
	if s.request != nil {
		g.answer(Answer{Request: s.request, Result: a, Err: err})
	}
}

// onCommitted updates the locks and the decisions after a commit.
func (g *Group) onCommitted(changes *machine.TxnChanges) {
	if changes.Reloaded {
		g.dropAllBut(changes)
	}
	for _, number := range changes.Resolved {
		if txn := g.txns.byNumber[number]; txn != nil {
			g.endTxn(txn)
		}
	}
	for _, intent := range changes.Prepared {
		// The leader that proposed the Prepare already tracks the transaction.
		txn := g.txns.byNumber[intent.Number]
		if txn == nil {
			w := new(waiter).addKeys(intent.Parts)
			txn = g.openTxn(intent.Number, w.Keys, w.Spans)
		}
		txn.IsMark = intent.IsShared
		g.lockTable.Hold(&txn.holder)
		txn.intent = intent
		txn.Committed = true
	}
	for _, home := range changes.Forgotten {
		g.decisions.onForgotten(home)
	}
	for _, d := range changes.Decided {
		g.decisions.track(d)
	}
	switch {
	case len(g.ready) > 0, g.txns.wasLeader && len(g.decisions.unsent) > 0:
		g.requestTicks(TickAtOnce)
	case g.IsBusy():
		g.requestTicks(TickRegularly)
	}
}

// endTxn releases the keys of a transaction that is over.
func (g *Group) endTxn(txn *openTxn) {
	delete(g.txns.byNumber, txn.number)
	if g.isWaiting(txn) {
		// A retry of the Prepare is queued at this leader, and needs a new holder.
		retryTxn := g.openTxn(txn.number, txn.Keys, txn.Spans)
		retryTxn.prepare, retryTxn.IsMark = txn.prepare, txn.IsMark
		txn.prepare.waiter.LockHolder = &retryTxn.holder
	}
	g.markReady(g.lockTable.Release(&txn.holder))
}

// dropAllBut drops the transactions and decisions that are not listed in changes, after the replica's state was
// reloaded.
func (g *Group) dropAllBut(changes *machine.TxnChanges) {
	for _, txn := range g.holdingTxns() {
		if !slices.ContainsFunc(changes.Prepared, func(intent *machine.Intent) bool { return intent.Number == txn.number }) {
			g.endTxn(txn)
		}
	}
	for _, tracked := range slices.Clone(g.decisions.oldestFirst) {
		if !slices.ContainsFunc(changes.Decided, func(d *machine.Decision) bool { return d.Home == tracked.Home }) {
			g.decisions.onForgotten(tracked.Home)
		}
	}
}

// tick sends decisions to participants, and asks home groups about transactions in doubt. At a follower it fails the
// waiting requests that need a leader.
func (g *Group) tick() {
	g.ready = append(g.ready, g.postponed...)
	g.postponed = nil
	if g.now.IsLeader && !g.txns.wasLeader {
		g.decisions.resendAll()
		g.resetInDoubt()
	}
	g.txns.wasLeader = g.now.IsLeader
	if !g.now.IsLeader {
		needLeader := slices.DeleteFunc(g.lockTable.Waiters(), func(w *tableEntry) bool { return w.Owner.allowsFollower })
		g.refuseAll(needLeader, notLeader())
		g.markReady(g.fences.endIdle(g.now))
		// The next leader resends all decisions.
		g.decisions.confirmed = nil
		return
	}
	checkAll := !g.now.Time.Before(g.txns.nextCheckAt)
	g.sendDecisions(checkAll)
	if checkAll {
		g.txns.nextCheckAt = g.now.Time.Add(TickInterval)
		g.askHomes()
		g.endLateBarriers()
		g.markReady(g.fences.endIdle(g.now))
		g.markReady(g.fences.endMoved(g.replica))
		g.makeOffers()
	}
	g.forgetConfirmed()
}

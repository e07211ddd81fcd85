package leader

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// transactions tracks the transactions that hold or request locks in a group.
type transactions struct {
	open map[machine.TxnNumber]*openTxn
	// wasLeader is true if this replica was the leader at the last tick.
	wasLeader bool
	// scanAt is when all transactions are checked next.
	scanAt time.Time
}

// openTxn is a transaction that holds or requests locks in this group.
type openTxn struct {
	holder
	number machine.TxnNumber
	// intent is nil until this replica has committed the Prepare.
	intent *machine.Intent
	// prepare is the Prepare request. It is nil if another leader has proposed it.
	prepare *Request
	inDoubt inDoubt
}

// openTxn returns the transaction with the given number, and creates it if necessary.
func (g *Group) openTxn(number machine.TxnNumber, keys []locks.Key) *openTxn {
	txn := g.txns.open[number]
	if txn == nil {
		txn = &openTxn{number: number}
		txn.Owner.txn = txn
		txn.Keys = keys
		g.txns.open[number] = txn
	}
	return txn
}

// holdingTxns returns the transactions that hold keys, the oldest first.
func (g *Group) holdingTxns() (txns []*openTxn) {
	for _, h := range g.keys.Holders() {
		if txn := h.Owner.txn; txn != nil {
			txns = append(txns, txn)
		}
	}
	return txns
}

// holderOf returns the holder of a lock, nil if the lock has ended.
func (g *Group) holderOf(lock *machine.Intent) *holder {
	if lock == nil || g.txns.open[lock.Number] == nil {
		return nil
	}
	return &g.txns.open[lock.Number].holder
}

// transact carries out a step of a transaction.
func (g *Group) transact(r *Request, command machine.Command) {
	switch c := r.decoded(command).(type) {
	case *machine.Prepare:
		g.prepare(r, c)
	case *machine.Decide:
		r.mode = locks.Decide
		r.Txn.home = numberIn(c.Shard, c.Session)
		r.Txn.participants = c.Participants
		g.commitWhenFree(r, c)
	case *machine.Resolve:
		g.resolve(c, r)
	case *machine.AskVerdict:
		if d := g.decisions.byHome[c.Home]; d != nil {
			// A decision never changes, so it can be returned without a log entry.
			g.answer(Answer{Request: r, Result: &machine.Answer{Verdict: d.Verdict, Moment: g.replica.Moment()}})
			return
		}
		r.state = proposed
		g.out.Proposals = append(g.out.Proposals, Proposal{Command: r.Command, Urgent: true, Subject: r})
	}
}

func numberIn(shard shardmap.ShardID, s machine.Session) machine.TxnNumber {
	return machine.TxnNumber{Shard: shard, ID: s.ID, Seq: s.Seq}
}

// prepare locks a participant's keys. A repeated Prepare is a heartbeat from the client. It may omit the parts, and is
// answered from memory.
func (g *Group) prepare(r *Request, c *machine.Prepare) {
	for i := 0; r.Txn.RunsPrograms && i < len(c.Parts); i++ {
		c.Parts[i].EachKey(func(key []byte) { g.programs.homes.Note(key, c.Home.Shard, g.now.Time) })
	}
	switch txn := g.txns.open[numberIn(c.Shard, c.Session)]; {
	case txn != nil && txn.intent != nil:
		txn.inDoubt.grace = r.Txn.Grace
		txn.inDoubt.postpone(g.now.Time)
		a := &machine.Answer{Verdict: txn.intent.Verdict, ResultBytes: txn.intent.ResultBytes, Moment: g.replica.Moment()}
		g.answer(Answer{Request: r, Result: a})
	case len(c.Parts) == 0:
		g.fail(r, refusal(Locked, "the group has no locks of this transaction yet"))
	case txn != nil:
		// Refuse the duplicate, so that the first Prepare keeps its position in the queue.
		g.fail(r, refusal(Locked, "the transaction is waiting in line for its locks"))
	default:
		r.mode = locks.Lock
		r.waiter = newWaiter(r, locks.Lock).addKeys(c.Parts)
		txn = g.openTxn(numberIn(c.Shard, c.Session), r.waiter.Keys)
		txn.prepare = r
		txn.inDoubt.grace = r.Txn.Grace
		r.waiter.Locks = &txn.holder
		g.enter(r)
	}
}

// abandon releases the keys of a Prepare that will not be proposed again, unless the Prepare was committed.
func (g *Group) abandon(r *Request) {
	if r.mode == locks.Lock {
		g.markReady(g.keys.Abandon(&r.waiter.queued))
		g.forgetPrepare(r)
	}
}

// forgetPrepare forgets the transaction of a Prepare that neither holds keys nor waits for them.
func (g *Group) forgetPrepare(r *Request) {
	if r.mode != locks.Lock {
		return
	}
	txn := r.waiter.Locks.Owner.txn
	if g.txns.open[txn.number] == txn && txn.prepare == r && !txn.Held() && !g.isWaiting(txn) {
		delete(g.txns.open, txn.number)
	}
}

// isWaiting reports whether the Prepare of a transaction is queued for its keys.
func (g *Group) isWaiting(txn *openTxn) bool {
	return txn != nil && txn.prepare != nil && g.keys.Has(&txn.prepare.waiter.queued)
}

// answerDecide answers a Decide. If its client wants the participants' results, it waits until they have confirmed.
func (g *Group) answerDecide(r *Request, a *machine.Answer) {
	committed := a.Refused == machine.CodeOK && a.Verdict != machine.VerdictAborted
	if committed && !a.Replayed {
		g.out.Counts.TxnsCommitted++
	}
	switch {
	case !committed || !r.Txn.Results || len(r.Txn.participants) == 0:
		g.answer(Answer{Request: r, Result: a})
	case g.closed != nil || r.state == answered:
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

// resolve proposes the home group's decision. Requests that wait for the transaction's keys are proposed right after
// it, without waiting for its commit.
func (g *Group) resolve(c *machine.Resolve, r *Request) {
	if r != nil {
		r.state = proposed
	}
	g.proposeOwn(c, true, &resolution{c.Number, r})
	txn := g.txns.open[c.Number]
	aborts := c.Verdict == machine.VerdictAborted
	if txn != nil && txn.intent != nil && !txn.IsReleasing() {
		g.markReady(g.keys.Releasing(&txn.holder, true))
		if aborts {
			g.out.Counts.TxnsAborted++
		}
	}
	if aborts && g.isWaiting(txn) {
		// Remove the aborted Prepare from the queue, so that it does not block other requests.
		g.fail(txn.prepare, refusal(Locked, "the client has given the transaction up"))
	}
}

func (s *resolution) applied(g *Group, a *machine.Answer, err error) {
	if txn := g.txns.open[s.number]; txn != nil && (err != nil || a.Refused != machine.CodeOK) {
		g.keys.Releasing(&txn.holder, false)
	}
	if s.request != nil {
		g.answer(Answer{Request: s.request, Result: a, Err: err})
	}
}

// onCommitted updates the locks and the decisions after a commit.
func (g *Group) onCommitted(changes *machine.TxnChanges) {
	if changes.Anew {
		g.dropAllBut(changes)
	}
	for _, number := range changes.Resolved {
		if txn := g.txns.open[number]; txn != nil {
			g.endTxn(txn)
		}
	}
	for _, intent := range changes.Prepared {
		// The leader that proposed the Prepare already tracks the transaction.
		txn := g.txns.open[intent.Number]
		if txn == nil {
			txn = g.openTxn(intent.Number, new(waiter).addKeys(intent.Parts).Keys)
		}
		g.keys.Hold(&txn.holder)
		txn.intent = intent
		txn.Committed = true
	}
	for _, home := range changes.Forgotten {
		g.decisions.forgotten(home)
	}
	for _, d := range changes.Decided {
		g.decisions.note(d)
	}
	switch {
	case len(g.ready) > 0 || g.txns.wasLeader && len(g.decisions.unsent) > 0:
		g.needsTicks(AtOnce)
	case g.Busy():
		g.needsTicks(Regularly)
	}
}

// endTxn releases the keys of a transaction that is over.
func (g *Group) endTxn(txn *openTxn) {
	delete(g.txns.open, txn.number)
	if g.isWaiting(txn) {
		// A retry of the Prepare is queued at this leader, and needs a new holder.
		retryTxn := g.openTxn(txn.number, txn.Keys)
		retryTxn.prepare = txn.prepare
		txn.prepare.waiter.Locks = &retryTxn.holder
	}
	g.markReady(g.keys.Release(&txn.holder))
}

// dropAllBut drops the transactions and decisions that are not listed in changes, after the replica's state was
// reloaded.
func (g *Group) dropAllBut(changes *machine.TxnChanges) {
	for _, txn := range g.holdingTxns() {
		if !slices.ContainsFunc(changes.Prepared, func(intent *machine.Intent) bool { return intent.Number == txn.number }) {
			g.endTxn(txn)
		}
	}
	for _, tracked := range slices.Clone(g.decisions.order) {
		if !slices.ContainsFunc(changes.Decided, func(d *machine.Decision) bool { return d.Home == tracked.Home }) {
			g.decisions.forgotten(tracked.Home)
		}
	}
}

// tick sends decisions to participants, and asks home groups about transactions in doubt. At a follower it fails the
// waiting requests that need a leader.
func (g *Group) tick() {
	g.ready = append(g.ready, g.postponed...)
	g.postponed = nil
	if g.now.Leads && !g.txns.wasLeader {
		g.decisions.resendAll()
		g.resetInDoubt()
	}
	g.txns.wasLeader = g.now.Leads
	if !g.now.Leads {
		deposed := slices.DeleteFunc(g.keys.Waiters(), func(w *queued) bool { return w.Owner.anyReplica })
		g.refuseAll(deposed, notLeader())
		// The next leader resends all decisions.
		g.decisions.confirmed = nil
		return
	}
	checkAll := !g.now.Time.Before(g.txns.scanAt)
	g.sendDecisions(checkAll)
	if checkAll {
		g.txns.scanAt = g.now.Time.Add(TickEvery)
		g.askHomes()
	}
	g.forgetConfirmed()
}

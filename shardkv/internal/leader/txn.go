package leader

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// transactions are those on several shards that have locked keys of a group, or are about to.
type transactions struct {
	open   map[machine.TxnNumber]*openTxn
	led    bool      // this replica led the group at the last tick
	scanAt time.Time // when to look at all transactions again
}

// openTxn is one of them.
type openTxn struct {
	holder
	number  machine.TxnNumber
	intent  *machine.Intent // nil until this replica has committed its Prepare
	prepare *Request        // nil if another leader has proposed that
	doubt   doubt
}

// openTxn returns a transaction, and notes it if it is new.
func (g *Group) openTxn(number machine.TxnNumber, keys []locks.Key) *openTxn {
	x := g.txns.open[number]
	if x == nil {
		x = &openTxn{number: number}
		x.Owner.txn, x.Keys = x, keys
		g.txns.open[number] = x
	}
	return x
}

// holding returns the transactions that hold keys, the oldest first.
func (g *Group) holding() (all []*openTxn) {
	for _, h := range g.keys.Holders() {
		if x := h.Owner.txn; x != nil {
			all = append(all, x)
		}
	}
	return all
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
		r.mode, r.Txn.home, r.Txn.participants = locks.Decide, numberIn(c.Shard, c.Session), c.Participants
		g.commitWhenFree(r, c)
	case *machine.Resolve:
		g.resolve(c, r)
	case *machine.AskVerdict:
		if x := g.decisions.byHome[c.Home]; x != nil { // a decision never changes
			g.answer(Answer{Request: r, Result: &machine.Answer{Verdict: x.Verdict, Moment: g.replica.Moment()}})
			return
		}
		r.state = proposed
		g.out.Proposals = append(g.out.Proposals, Proposal{Command: r.Command, Urgent: true, Subject: r})
	}
}

func numberIn(shard shardmap.ShardID, s machine.Session) machine.TxnNumber {
	return machine.TxnNumber{Shard: shard, ID: s.ID, Seq: s.Seq}
}

// prepare locks a participant's keys. If the client repeats the request, it is answered from memory, and shows that
// the client still works on the transaction. For that it needs no parts.
func (g *Group) prepare(r *Request, c *machine.Prepare) {
	for i := 0; r.Txn.RunsPrograms && i < len(c.Parts); i++ {
		c.Parts[i].EachKey(func(key []byte) { g.programs.homes.Note(key, c.Home.Shard, g.now.Time) })
	}
	switch x := g.txns.open[numberIn(c.Shard, c.Session)]; {
	case x != nil && x.intent != nil:
		x.doubt.grace = r.Txn.Grace
		x.doubt.postpone(g.now.Time)
		a := &machine.Answer{Verdict: x.intent.Verdict, ResultBytes: x.intent.ResultBytes, Moment: g.replica.Moment()}
		g.answer(Answer{Request: r, Result: a})
	case len(c.Parts) == 0:
		g.fail(r, refusal(Locked, "the group has no locks of this transaction yet"))
	case x != nil: // the first message keeps its position
		g.fail(r, refusal(Locked, "the transaction is waiting in line for its locks"))
	default:
		r.mode, r.waiter = locks.Lock, newWaiter(r, locks.Lock).needs(c.Parts)
		x = g.openTxn(numberIn(c.Shard, c.Session), r.waiter.Keys)
		x.prepare, x.doubt.grace, r.waiter.Locks = r, r.Txn.Grace, &x.holder
		g.enter(r)
	}
}

// abandon releases the keys of a Prepare that will not be proposed again. If it has locked them, they stay held.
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
	x := r.waiter.Locks.Owner.txn
	if g.txns.open[x.number] == x && x.prepare == r && !x.Held() && !g.isWaiting(x) {
		delete(g.txns.open, x.number)
	}
}

// isWaiting reports whether the Prepare of a transaction is in line for its keys.
func (g *Group) isWaiting(x *openTxn) bool {
	return x != nil && x.prepare != nil && g.keys.Has(&x.prepare.waiter.queued)
}

// decided answers a Decide. If its client wants the participants' results, it waits until they have confirmed.
func (g *Group) decided(r *Request, a *machine.Answer) {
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

// resolution is a Resolve that is proposed.
type resolution struct {
	number  machine.TxnNumber
	request *Request // nil if the group has asked the home itself
}

// resolve carries out what the home has decided. Requests that wait for the transaction's keys are proposed right
// behind it, so that they need not wait until it is committed.
func (g *Group) resolve(c *machine.Resolve, r *Request) {
	if r != nil {
		r.state = proposed
	}
	g.proposeOwn(c, true, &resolution{c.Number, r})
	x, aborts := g.txns.open[c.Number], c.Verdict == machine.VerdictAborted
	if x != nil && x.intent != nil && !x.IsReleasing() {
		g.markReady(g.keys.Releasing(&x.holder, true))
		if aborts {
			g.out.Counts.TxnsAborted++
		}
	}
	if aborts && g.isWaiting(x) { // no request may wait behind it
		g.fail(x.prepare, refusal(Locked, "the client has given the transaction up"))
	}
}

func (s *resolution) applied(g *Group, a *machine.Answer, err error) {
	if x := g.txns.open[s.number]; x != nil && (err != nil || a.Refused != machine.CodeOK) {
		g.keys.Releasing(&x.holder, false)
	}
	if s.request != nil {
		g.answer(Answer{Request: s.request, Result: a, Err: err})
	}
}

// committed follows what a commit has changed.
func (g *Group) committed(n *machine.TxnChanges) {
	if n.Anew {
		g.dropAllBut(n)
	}
	for _, number := range n.Resolved {
		if x := g.txns.open[number]; x != nil {
			g.endTxn(x)
		}
	}
	for _, in := range n.Prepared {
		x := g.txns.open[in.Number] // the leader has it already
		if x == nil {
			x = g.openTxn(in.Number, new(waiter).needs(in.Parts).Keys)
		}
		g.keys.Hold(&x.holder)
		x.intent, x.Committed = in, true
	}
	for _, home := range n.Forgotten {
		g.decisions.forgotten(home)
	}
	for _, d := range n.Decided {
		g.decisions.note(d)
	}
	switch {
	case len(g.ready) > 0 || g.txns.led && len(g.decisions.fresh) > 0:
		g.needsTicks(AtOnce)
	case g.Busy():
		g.needsTicks(Regularly)
	}
}

// endTxn releases the keys of a transaction that is over.
func (g *Group) endTxn(x *openTxn) {
	delete(g.txns.open, x.number)
	if g.isWaiting(x) { // the client has repeated it at this leader
		again := g.openTxn(x.number, x.Keys)
		again.prepare, x.prepare.waiter.Locks = x.prepare, &again.holder
	}
	g.markReady(g.keys.Release(&x.holder))
}

// dropAllBut drops what a restored replica does not have.
func (g *Group) dropAllBut(n *machine.TxnChanges) {
	for _, x := range g.holding() {
		if !slices.ContainsFunc(n.Prepared, func(in *machine.Intent) bool { return in.Number == x.number }) {
			g.endTxn(x)
		}
	}
	for _, x := range slices.Clone(g.decisions.order) {
		if !slices.ContainsFunc(n.Decided, func(d *machine.Decision) bool { return d.Home == x.Home }) {
			g.decisions.forgotten(x.Home)
		}
	}
}

// tick sends decisions to participants and questions to homes. A follower refuses what only a leader can answer.
func (g *Group) tick() {
	g.ready, g.postponed = append(g.ready, g.postponed...), nil
	if g.now.Leads && !g.txns.led {
		g.decisions.resendAll()
		g.resetDoubts()
	}
	g.txns.led = g.now.Leads
	if !g.now.Leads {
		deposed := slices.DeleteFunc(g.keys.Waiters(), func(w *queued) bool { return w.Owner.anyReplica })
		g.refuseAll(deposed, notLeader())
		g.decisions.confirmed = nil // the next leader sends all decisions again
		return
	}
	all := !g.now.Time.Before(g.txns.scanAt)
	g.sendDecisions(all)
	if all {
		g.txns.scanAt = g.now.Time.Add(TickEvery)
		g.askHomes()
	}
	g.forgetConfirmed()
}

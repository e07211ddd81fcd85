package leader

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// In two-phase commit, one group (the home) decides a transaction, and the others (participants) lock keys at Prepare and
// store an intent. The transaction is in doubt until the participant learns the decision. If the client stops sending, the
// participant asks the home, and then applies the decision (resolves) itself. If the home has not decided yet, asking
// aborts the transaction. So locks are released without the client, as soon as the home responds.

const (
	// askHomeAfter is how long after the client's last message a participant asks the home. A live client repeats
	// Prepare every 100 ms.
	askHomeAfter      = 300 * time.Millisecond
	askHomeBackoffMax = 5 * time.Second
)

// askTimer is the timer state with which a participant's leader asks for the decision of a prepared transaction.
type askTimer struct {
	// firstSeenAt is when this leader first saw the transaction's locks.
	firstSeenAt time.Time
	// nextAskAt is when to ask the home group.
	nextAskAt time.Time
	// inFlight is true while a message to the home group awaits its reply.
	inFlight bool
	failures int
	// grace is extra time that the client has requested on top of askHomeAfter.
	grace time.Duration
	// yields is TxnOptions.Yields of the client's last message.
	yields bool
}

// isDue reports whether it is time to ask the home. A transaction that yields has agreed to be aborted in favour of others,
// so it is due as soon as they wait for its locks.
func (d *askTimer) isDue(now time.Time, isWaitedFor bool) bool {
	return !now.Before(d.nextAskAt) || (d.yields && isWaitedFor && d.failures == 0)
}

// postpone restarts the timer, because the client is still working on the transaction.
func (d *askTimer) postpone(now time.Time) {
	if d.firstSeenAt.IsZero() {
		d.firstSeenAt = now
	}
	d.nextAskAt = now.Add(askHomeAfter + d.grace)
	d.failures = 0
}

// askHomes asks for the decision of each transaction whose timer has expired.
func (g *Group) askHomes() {
	for _, txn := range g.holdingTxns() {
		if txn.intent == nil || txn.IsReleasing() || txn.inDoubt.inFlight {
			continue
		}
		if txn.inDoubt.firstSeenAt.IsZero() {
			txn.inDoubt.postpone(g.now.Time)
		}
		if txn.inDoubt.isDue(g.now.Time, txn.IsWaitedFor()) && g.decisions.silentShards.mayAsk(txn.intent.Home.Shard) {
			txn.inDoubt.inFlight = true
			g.send(Message{Number: txn.intent.Home, askingTxn: txn})
		}
	}
}

// onHomeReply resolves a transaction according to its home group's reply. r is nil if the message has failed.
func (g *Group) onHomeReply(txn *openTxn, r *Reply) {
	txn.inDoubt.inFlight = false
	txn.inDoubt.nextAskAt = g.now.Time.Add(backoff.Backoff{First: askHomeAfter, Max: askHomeBackoffMax}.Delay(txn.inDoubt.failures))
	txn.inDoubt.failures++
	if r != nil && r.Verdict != machine.VerdictNone {
		// The home reports the commit of a shared transaction only if it has no turn for it any more, as after a recovery.
		g.resolve(&machine.Resolve{Number: txn.number, Verdict: r.Verdict, Moment: r.Moment, DecidedAt: r.DecidedAt, HasTurn: txn.IsMark}, nil)
	}
}

// resetInDoubt restarts the timers of all transactions at a new leader, so that their clients have time to reach it.
// It also forgets which releases were proposed in an earlier term.
func (g *Group) resetInDoubt() {
	for _, txn := range g.holdingTxns() {
		txn.inDoubt = askTimer{grace: txn.inDoubt.grace, yields: txn.inDoubt.yields}
		g.lockTable.SetReleasing(&txn.holder, false /* isProposed */)
	}
}

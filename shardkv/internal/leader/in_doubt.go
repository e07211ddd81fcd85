package leader

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A prepared transaction is in doubt until its participant learns the decision. If the client stops sending, the
// participant asks the transaction's home group, and then resolves the transaction itself. If the home has not decided
// yet, asking aborts the transaction. So locks are released without the client, as soon as the home group responds.

const (
	// askHomeAfter counts from the client's last message. A live client repeats Prepare every 100 ms.
	askHomeAfter      = 300 * time.Millisecond
	askHomeBackoffMax = 5 * time.Second
)

// inDoubt is the timer state with which a participant's leader asks for the decision of a prepared transaction.
type inDoubt struct {
	// since is when this leader first saw the transaction's locks.
	since time.Time
	// next is when to ask the home group.
	next time.Time
	// inFlight is true while a message to the home group awaits its reply.
	inFlight bool
	failures int
	// grace is extra time that the client has requested on top of askHomeAfter.
	grace time.Duration
}

// postpone restarts the timer, because the client is still working on the transaction.
func (d *inDoubt) postpone(now time.Time) {
	if d.since.IsZero() {
		d.since = now
	}
	d.next = now.Add(askHomeAfter + d.grace)
	d.failures = 0
}

// askHomes asks for the decision of each transaction whose timer has expired.
func (g *Group) askHomes() {
	for _, x := range g.holding() {
		if x.intent == nil || x.IsReleasing() || x.inDoubt.inFlight {
			continue
		}
		if x.inDoubt.since.IsZero() {
			x.inDoubt.postpone(g.now.Time)
		}
		if !g.now.Time.Before(x.inDoubt.next) && g.decisions.silent.mayAsk(x.intent.Home.Shard) {
			x.inDoubt.inFlight = true
			g.send(Message{Number: x.intent.Home, asker: x})
		}
	}
}

// homeReplied resolves a transaction according to its home group's reply. r is nil if the message has failed.
func (g *Group) homeReplied(x *openTxn, r *Reply) {
	x.inDoubt.inFlight = false
	x.inDoubt.next = g.now.Time.Add(backoff.Backoff{First: askHomeAfter, Most: askHomeBackoffMax}.Wait(x.inDoubt.failures))
	x.inDoubt.failures++
	if r != nil && r.Verdict != machine.VerdictNone {
		g.resolve(&machine.Resolve{Number: x.number, Verdict: r.Verdict, Moment: r.Moment}, nil)
	}
}

// resetInDoubt gives clients time to reach a new leader.
func (g *Group) resetInDoubt() {
	for _, x := range g.holding() {
		x.inDoubt = inDoubt{grace: x.inDoubt.grace}
		g.keys.Releasing(&x.holder, false)
	}
}

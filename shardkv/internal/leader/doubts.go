package leader

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A participant whose client has fallen silent asks the home what was decided, and then resolves the transaction
// itself. If the home has decided nothing, the question aborts the transaction. So locks go away without the client,
// as soon as the home's group answers.

const (
	doubtAfter   = 300 * time.Millisecond // since the client's last message; it repeats Prepare every 100 ms
	doubtWaitMax = 5 * time.Second
)

// doubt is what a participant's leader does about a transaction that has locked keys.
type doubt struct {
	since    time.Time // when this leader first saw the locks
	next     time.Time // when to ask the home
	asked    bool      // a question is under way
	failures int
	grace    time.Duration // added to doubtAfter
}

// postpone delays the question to the home, because the client still works on the transaction.
func (d *doubt) postpone(now time.Time) {
	if d.since.IsZero() {
		d.since = now
	}
	d.next, d.failures = now.Add(doubtAfter+d.grace), 0
}

// askHomes sends the questions that are due.
func (g *Group) askHomes() {
	for _, x := range g.holding() {
		if x.intent == nil || x.IsReleasing() || x.doubt.asked {
			continue
		}
		if x.doubt.since.IsZero() {
			x.doubt.postpone(g.now.Time)
		}
		if !g.now.Time.Before(x.doubt.next) && g.decisions.silent.mayAsk(x.intent.Home.Shard) {
			x.doubt.asked = true
			g.send(Message{Number: x.intent.Home, asker: x})
		}
	}
}

// homeReplied resolves a transaction as its home has decided. r is nil if that did not answer.
func (g *Group) homeReplied(x *openTxn, r *Reply) {
	x.doubt.asked = false
	x.doubt.next = g.now.Time.Add(backoff.Backoff{First: doubtAfter, Most: doubtWaitMax}.Wait(x.doubt.failures))
	x.doubt.failures++
	if r != nil && r.Verdict != machine.VerdictNone {
		g.resolve(&machine.Resolve{Number: x.number, Verdict: r.Verdict, Moment: r.Moment}, nil)
	}
}

// resetDoubts gives clients time to reach a new leader.
func (g *Group) resetDoubts() {
	for _, x := range g.holding() {
		x.doubt = doubt{grace: x.doubt.grace}
		g.keys.Releasing(&x.holder, false)
	}
}

package leader

import (
	"cmp"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// The leader of a transaction's home sends the decision to the participants, and repeats that until all have confirmed
// it. Then the home forgets the decision. A client that wants the participants' results gets them from the answers to
// the same messages. If it asks again after the home has forgotten, the participants still have their recorded answers.

// Limits of the messages to participants, and of forgetting decisions.
const (
	resendMin   = 20 * time.Millisecond
	ResendMax   = 2 * time.Second
	forgetMax   = 512 // decisions in one entry
	forgetEvery = 100 * time.Millisecond
)

// Message is for the group that serves the shard of a transaction's number. Its answer comes back as Replied.
type Message struct {
	Number  machine.TxnNumber
	Verdict machine.Verdict // for a participant; VerdictNone asks a home for its verdict
	Moment  int64

	participant *participant // whom it tells
	asker       *openTxn     // for whom it asks
}

// Reply is the answer to a Message.
type Reply struct {
	Verdict machine.Verdict // of a home
	Results any             // of a participant; the group only passes them on
	Moment  int64
}

// decisions are those of a group that participants have to confirm.
type decisions struct {
	byHome    map[machine.TxnNumber]*decision
	order     []*decision // the same, the oldest first
	fresh     []*decision // this leader has not sent them to the participants
	silent    silentShards
	confirmed []machine.TxnNumber // by all participants, so they can be forgotten
	moment    int64               // of the groups when they confirmed
	forgetAt  time.Time           // no Forget before
}

// decision is a transaction that the group has decided.
type decision struct {
	*machine.Decision
	since        time.Time // when this leader first sent it to the participants; zero if it has not
	participants []participant
	left         int        // participants that have not confirmed
	recalled     bool       // the log has forgotten it: only results are wanted
	collectors   []*Request // they wait for the results
}

// participant is a group that has to confirm a decision.
type participant struct {
	decision  *decision
	index     int // among its participants
	confirmed bool
	asked     bool // a message is under way
	next      time.Time
	failures  int
	results   any
}

// note notes a decision.
func (t *decisions) note(d *machine.Decision) *decision {
	x := t.byHome[d.Home]
	if x == nil {
		x = new(decision)
		if t.byHome == nil {
			t.byHome = make(map[machine.TxnNumber]*decision)
		}
		t.byHome[d.Home] = x
		t.order = append(t.order, x)
	}
	x.Decision, x.recalled = d, false
	t.resend(x)
	return x
}

// resend sends a decision to all its participants, whether they have confirmed it or not.
func (t *decisions) resend(x *decision) {
	x.participants, x.left, x.since = make([]participant, len(x.Participants)), len(x.Participants), time.Time{}
	for i := range x.participants {
		x.participants[i] = participant{decision: x, index: i}
	}
	t.fresh = append(t.fresh, x)
}

// resendAll sends all decisions to their participants, because the leader is new.
func (t *decisions) resendAll() {
	t.fresh, t.confirmed, t.silent = nil, nil, nil
	for _, x := range t.order {
		t.resend(x)
	}
}

// forgotten drops a decision that the log has forgotten, or whose shard was handed off.
func (t *decisions) forgotten(home machine.TxnNumber) {
	x := t.byHome[home]
	switch {
	case x == nil:
	case len(x.collectors) > 0:
		x.recalled = true
	default:
		t.drop(x)
	}
}

func (t *decisions) drop(x *decision) {
	delete(t.byHome, x.Home)
	t.order, t.fresh = locks.Remove(t.order, x), locks.Remove(t.fresh, x)
}

// sendDecisions sends the messages to participants that are due. Unless all is set, it looks only at fresh decisions.
func (g *Group) sendDecisions(all bool) {
	t, now := &g.decisions, g.now.Time
	due := t.fresh
	if all {
		due = t.order
	}
	t.fresh = nil
	for _, x := range due {
		if x.since.IsZero() {
			x.since = now
		}
		for i, to := range x.Participants {
			p := &x.participants[i]
			if !p.confirmed && !p.asked && !now.Before(p.next) && t.silent.mayAsk(to.Shard) {
				p.asked = true
				g.send(Message{Number: to, Verdict: x.Verdict, participant: p})
			}
		}
	}
}

func (g *Group) send(m Message) {
	m.Moment = g.replica.Moment() // it is not before that of any decision that is Committed
	g.out.Messages = append(g.out.Messages, m)
}

func (g *Group) replied(m Message, r *Reply) {
	g.decisions.silent.note(m.Number.Shard, r != nil)
	if m.asker != nil {
		g.homeReplied(m.asker, r)
	} else {
		g.participantReplied(m.participant, r)
	}
}

// participantReplied takes a confirmation. r is nil if there was none.
func (g *Group) participantReplied(p *participant, r *Reply) {
	t, x := &g.decisions, p.decision
	p.asked = false
	if r == nil {
		p.next = g.now.Time.Add(backoff.Backoff{First: resendMin, Most: ResendMax}.Wait(p.failures))
		p.failures++
		return
	}
	if t.byHome[x.Home] != x || p != &x.participants[p.index] { // the message was sent again since
		return
	}
	p.confirmed, p.results, t.moment = true, r.Results, max(t.moment, r.Moment)
	if x.left--; x.left > 0 {
		return
	}
	for len(x.collectors) > 0 { // the last one to leave drops a decision that is recalled
		g.answerWithResults(x.collectors[0], x)
	}
	if !x.recalled {
		t.confirmed = append(t.confirmed, x.Home)
	} else if t.byHome[x.Home] == x {
		t.drop(x)
	}
}

// collect answers a Decide that has taken effect, when all participants have sent their results.
func (g *Group) collect(r *Request) {
	t, o := &g.decisions, r.Txn
	x := t.byHome[o.home]
	if x == nil {
		x = t.note(&machine.Decision{Home: o.home, Verdict: o.result.Verdict, Participants: o.participants})
		x.recalled = true
	}
	if x.left == 0 {
		g.answerWithResults(r, x)
		return
	}
	r.state, o.decision, x.collectors = collecting, x, append(x.collectors, r)
	g.needsTicks(AtOnce)
}

// stopCollecting ends what collect began.
func (t *decisions) stopCollecting(r *Request) {
	x := r.Txn.decision
	x.collectors = locks.Remove(x.collectors, r)
	if len(x.collectors) == 0 && x.recalled && t.byHome[x.Home] == x {
		t.drop(x)
	}
}

// collectors returns all requests that wait for results.
func (t *decisions) collectors() (all []*Request) {
	for _, x := range t.order {
		all = append(all, x.collectors...)
	}
	return all
}

func (g *Group) answerWithResults(r *Request, x *decision) {
	parts := make([]PartResults, len(x.participants))
	for i := range parts {
		parts[i] = PartResults{x.Participants[i].Shard, x.participants[i].results}
	}
	slices.SortFunc(parts, func(a, b PartResults) int { return cmp.Compare(a.Shard, b.Shard) })
	g.answer(Answer{Request: r, Result: r.Txn.result, Parts: parts})
}

// resultsMissing is the answer to a Decide that has taken effect. The client can get the results by repeating it.
func resultsMissing(from string) *Refusal {
	return refusal(Unknown, "the transaction is committed, but %s has not yet answered with its results", from)
}

// missing is the shard of a participant that has not confirmed.
func (x *decision) missing() shardmap.ShardID {
	for i := range x.participants {
		if !x.participants[i].confirmed {
			return x.Participants[i].Shard
		}
	}
	return 0
}

// forgetting is a Forget that is proposed.
type forgetting []machine.TxnNumber

// forgetConfirmed drops decisions that all participants have confirmed from the log's state, if that is due.
func (g *Group) forgetConfirmed() {
	t := &g.decisions
	n := min(len(t.confirmed), forgetMax)
	if n == 0 || n < forgetMax && g.now.Time.Before(t.forgetAt) {
		return
	}
	homes := t.confirmed[:n:n]
	t.confirmed, t.forgetAt = t.confirmed[n:], g.now.Time.Add(forgetEvery)
	g.proposeOwn(&machine.Forget{Homes: homes, Moment: t.moment}, true, forgetting(homes))
}

func (homes forgetting) applied(g *Group, _ *machine.Answer, err error) {
	if err == nil || !g.txns.led {
		return
	}
	for _, home := range homes {
		if x := g.decisions.byHome[home]; x != nil && x.left == 0 {
			g.decisions.confirmed = append(g.decisions.confirmed, home)
		}
	}
}

// silentShards are those whose groups did not answer. Each of them gets one message at a time, however many
// transactions wait for it. The value is true while one is under way.
type silentShards map[shardmap.ShardID]bool

// mayAsk reports whether a message may be sent, and notes that it is.
func (s silentShards) mayAsk(to shardmap.ShardID) bool {
	asked, silent := s[to]
	if silent {
		s[to] = true
	}
	return !asked
}

// note notes whether there was an answer.
func (s *silentShards) note(from shardmap.ShardID, answered bool) {
	if answered {
		delete(*s, from)
		return
	}
	if *s == nil {
		*s = make(silentShards)
	}
	(*s)[from] = false
}

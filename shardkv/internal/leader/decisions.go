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

// This file is the second phase of two-phase commit. A transaction's home group is its coordinator, and stores the decision
// (verdict). Its leader resends the decision to the other groups, the participants, until all have confirmed it. Then the
// home deletes (forgets) the decision. The confirmations carry the participants' results, for clients that want them. If a
// client retries after the decision was deleted, the participants return their recorded answers.

// Limits of the messages to participants, and of forgetting decisions.
const (
	resendMin = 20 * time.Millisecond
	ResendMax = 2 * time.Second
	// forgetDecisionsMax limits the decisions in one Forget command.
	forgetDecisionsMax = 512
	forgetInterval     = 100 * time.Millisecond
)

// Message is a message to the group that serves Number.Shard. The caller returns the response as the input ReplyReceived.
type Message struct {
	Number machine.TxnNumber
	// Verdict is the decision for a participant. VerdictNone asks a home group for its decision instead.
	Verdict machine.Verdict
	// Moment is the sender's hybrid logical clock.
	Moment int64
	// DecidedAt is set with Verdict; see machine.Decision.
	DecidedAt int64
	// Turn is set with the Verdict of a shared transaction.
	Turn *machine.Turn

	// participant is the recipient if the message carries a decision.
	participant *participant
	// askingTxn is the waiting transaction if the message asks for a decision.
	askingTxn *openTxn
}

// Reply is the response to a Message.
type Reply struct {
	// Verdict and DecidedAt are set in a reply from a home group.
	Verdict   machine.Verdict
	DecidedAt int64
	// Results is set in a reply from a participant. It is opaque to this package.
	Results any
	// Moment is the replying group's hybrid logical clock.
	Moment int64
}

// decisions tracks the group's decisions until all participants have confirmed them.
type decisions struct {
	byHome map[machine.TxnNumber]*decision
	// oldestFirst lists the decisions in byHome, oldest first.
	oldestFirst []*decision
	// unsent lists the decisions that this leader has not sent yet.
	unsent       []*decision
	silentShards silentShards
	// confirmed lists the decisions that all participants have confirmed, and that can be deleted.
	confirmed []machine.TxnNumber
	// moment is the highest hybrid logical clock value in any confirmation.
	moment int64
	// forgetAt is when the next Forget is due, unless forgetDecisionsMax decisions accumulate earlier.
	forgetAt time.Time
}

// decision is a transaction that the group has decided.
type decision struct {
	*machine.Decision
	// firstSentAt is when this leader first sent the decision, or zero if it has not.
	firstSentAt  time.Time
	participants []participant
	// unconfirmedCount is the number of participants that have not confirmed.
	unconfirmedCount int
	// isForgotten is true if the state machine no longer has the decision. It is kept here only to collect results.
	isForgotten bool
	// collectors are the requests that wait for the participants' results.
	collectors []*Request
}

// participant is a group that has to confirm a decision.
type participant struct {
	decision *decision
	// index is the position in decision.participants.
	index        int
	hasConfirmed bool
	// inFlight is true while a message to the participant awaits its reply.
	inFlight bool
	nextSend time.Time
	failures int
	results  any
}

// track starts to track a decision, and schedules it to be sent.
func (t *decisions) track(d *machine.Decision) *decision {
	tracked := t.byHome[d.Home]
	if tracked == nil {
		tracked = new(decision)
		if t.byHome == nil {
			t.byHome = make(map[machine.TxnNumber]*decision)
		}
		t.byHome[d.Home] = tracked
		t.oldestFirst = append(t.oldestFirst, tracked)
	}
	tracked.Decision = d
	tracked.isForgotten = false
	t.resend(tracked)
	return tracked
}

// resend schedules a decision to be sent to all its participants, whether they have confirmed it or not.
func (t *decisions) resend(d *decision) {
	d.participants = make([]participant, len(d.Participants))
	d.unconfirmedCount = len(d.Participants)
	d.firstSentAt = time.Time{}
	for i := range d.participants {
		d.participants[i] = participant{decision: d, index: i}
	}
	t.unsent = append(t.unsent, d)
}

// resendAll schedules all decisions to be sent again. It is called when this replica has become the leader.
func (t *decisions) resendAll() {
	t.unsent = nil
	t.confirmed = nil
	t.silentShards = nil
	for _, d := range t.oldestFirst {
		t.resend(d)
	}
}

// onForgotten handles a decision that the state machine has deleted, or whose shard was handed off.
func (t *decisions) onForgotten(home machine.TxnNumber) {
	d := t.byHome[home]
	switch {
	case d == nil:
	case len(d.collectors) > 0:
		d.isForgotten = true
	default:
		t.drop(d)
	}
}

func (t *decisions) drop(d *decision) {
	delete(t.byHome, d.Home)
	t.oldestFirst = locks.Remove(t.oldestFirst, d)
	t.unsent = locks.Remove(t.unsent, d)
}

// sendDecisions sends the messages to participants that are due. Unless checkAll is true, it considers only
// unsent decisions.
func (g *Group) sendDecisions(checkAll bool) {
	tracker := &g.decisions
	now := g.now.Time
	due := tracker.unsent
	if checkAll {
		due = tracker.oldestFirst
	}
	tracker.unsent = nil
	for _, d := range due {
		if d.firstSentAt.IsZero() {
			d.firstSentAt = now
		}
		for i, recipient := range d.Participants {
			p := &d.participants[i]
			if !p.hasConfirmed && !p.inFlight && !now.Before(p.nextSend) && tracker.silentShards.mayAsk(recipient.Shard) {
				p.inFlight = true
				m := Message{Number: recipient, Verdict: d.Verdict, DecidedAt: d.DecidedAt, participant: p}
				if d.Order != 0 {
					m.Turn = &d.Turns[i]
				}
				g.send(m)
			}
		}
	}
}

func (g *Group) send(m Message) {
	// The replica's clock is at least as late as that of any committed decision.
	m.Moment = g.replica.Moment()
	g.out.Messages = append(g.out.Messages, m)
}

func (g *Group) onReply(m Message, r *Reply) {
	g.decisions.silentShards.recordReply(m.Number.Shard, r != nil)
	if m.askingTxn != nil {
		g.onHomeReply(m.askingTxn, r)
	} else {
		g.onParticipantReply(m.participant, r)
	}
}

// onParticipantReply handles a participant's confirmation. r is nil if the message has failed.
func (g *Group) onParticipantReply(p *participant, r *Reply) {
	tracker := &g.decisions
	d := p.decision
	p.inFlight = false
	if r == nil {
		p.nextSend = g.now.Time.Add(backoff.Backoff{First: resendMin, Max: ResendMax}.Delay(p.failures))
		p.failures++
		return
	}
	if tracker.byHome[d.Home] != d || p != &d.participants[p.index] {
		// The reply is stale: the decision was dropped or resent in the meantime.
		return
	}
	p.hasConfirmed = true
	p.results = r.Results
	tracker.moment = max(tracker.moment, r.Moment)
	d.unconfirmedCount--
	if d.unconfirmedCount > 0 {
		return
	}
	// Each answer removes its request from d.collectors. Removing the last one also drops a forgotten decision.
	for len(d.collectors) > 0 {
		g.answerWithResults(d.collectors[0], d)
	}
	if !d.isForgotten {
		tracker.confirmed = append(tracker.confirmed, d.Home)
	} else if tracker.byHome[d.Home] == d {
		tracker.drop(d)
	}
}

// collect makes a Decide that has taken effect wait for the results of all participants. If they have already arrived,
// it answers the Decide at once.
func (g *Group) collect(r *Request) {
	tracker := &g.decisions
	options := r.Txn
	d := tracker.byHome[options.home]
	if d == nil {
		d = tracker.track(&machine.Decision{Home: options.home, Verdict: options.result.Verdict, Participants: options.participants})
		d.isForgotten = true
	}
	if d.unconfirmedCount == 0 {
		g.answerWithResults(r, d)
		return
	}
	r.state = collecting
	options.decision = d
	d.collectors = append(d.collectors, r)
	g.requestTicks(TickAtOnce)
}

// stopCollecting stops a request's wait for the participants' results.
func (t *decisions) stopCollecting(r *Request) {
	d := r.Txn.decision
	d.collectors = locks.Remove(d.collectors, r)
	if len(d.collectors) == 0 && d.isForgotten && t.byHome[d.Home] == d {
		t.drop(d)
	}
}

// collectors returns all requests that wait for results.
func (t *decisions) collectors() (requests []*Request) {
	for _, d := range t.oldestFirst {
		requests = append(requests, d.collectors...)
	}
	return requests
}

func (g *Group) answerWithResults(r *Request, d *decision) {
	parts := make([]PartResults, len(d.participants))
	for i := range parts {
		parts[i] = PartResults{d.Participants[i].Shard, d.participants[i].results}
	}
	slices.SortFunc(parts, func(a, b PartResults) int { return cmp.Compare(a.Shard, b.Shard) })
	g.answer(Answer{Request: r, Result: r.Txn.result, Parts: parts})
}

// resultsMissing is the answer to a Decide that has taken effect, but whose results have not arrived. The client can
// get the results by repeating the Decide.
func resultsMissing(sender string) *Refusal {
	return refusal(Unknown, "the transaction is committed, but %s has not yet answered with its results", sender)
}

// unconfirmedShard returns the shard of a participant that has not confirmed.
func (d *decision) unconfirmedShard() shardmap.ShardID {
	for i := range d.participants {
		if !d.participants[i].hasConfirmed {
			return d.Participants[i].Shard
		}
	}
	return 0
}

// forgetProposal lists the decisions of a Forget command in flight.
type forgetProposal []machine.TxnNumber

// forgetConfirmed proposes a Forget for the decisions that all participants have confirmed, if one is due.
func (g *Group) forgetConfirmed() {
	tracker := &g.decisions
	n := min(len(tracker.confirmed), forgetDecisionsMax)
	if n == 0 {
		return
	}
	if n < forgetDecisionsMax && g.now.Time.Before(tracker.forgetAt) {
		return
	}
	homes := tracker.confirmed[:n:n]
	tracker.confirmed = tracker.confirmed[n:]
	tracker.forgetAt = g.now.Time.Add(forgetInterval)
	g.proposeCommand(&machine.Forget{Homes: homes, Moment: tracker.moment}, true /* urgent */, forgetProposal(homes))
}

func (homes forgetProposal) applied(g *Group, _ *machine.Answer, err error) {
	if err == nil || !g.txns.wasLeader {
		return
	}
	for _, home := range homes {
		if d := g.decisions.byHome[home]; d != nil && d.unconfirmedCount == 0 {
			g.decisions.confirmed = append(g.decisions.confirmed, home)
		}
	}
}

// silentShards is the set of shards whose groups have failed to reply. Each of them gets only one message at a time,
// however many transactions wait for it. A value is true while that message is in flight.
type silentShards map[shardmap.ShardID]bool

// mayAsk reports whether a message may be sent to a shard. If it returns true, the caller must send one.
func (s silentShards) mayAsk(shard shardmap.ShardID) bool {
	inFlight, isSilent := s[shard]
	if isSilent {
		s[shard] = true
	}
	return !inFlight
}

// recordReply records whether a shard's group has replied.
func (s *silentShards) recordReply(shard shardmap.ShardID, hasReplied bool) {
	if hasReplied {
		delete(*s, shard)
		return
	}
	if *s == nil {
		*s = make(silentShards)
	}
	(*s)[shard] = false
}

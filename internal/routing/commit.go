package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// This file runs the two-phase commit of a transaction on several Raft groups, its parties. The router sends a Prepare to
// each participant, which locks its keys, and then a Decide to the remaining group, the home, which commits or aborts. A
// Resolve unlocks a participant's keys. Each of these requests is a step. A part is the share of the transaction in one
// shard. Each party has a sequence number that makes its retries idempotent; once the group has closed that number, no
// request with it can take effect.

const (
	// keepAliveEvery is how often a slow transaction repeats its Prepares. A participant that receives nothing for
	// 300 ms asks the home group (the group that decides the transaction), which then aborts the transaction.
	keepAliveEvery = 100 * time.Millisecond
	// answerAgeMax is how recently the home group must have responded to some request before it is sent a Decide.
	// Without this check, a home group that has no quorum would leave all participants locked.
	answerAgeMax = 500 * time.Millisecond
	// releaseTimeout bounds a request that aborts an attempt. Participants that miss it ask the home group.
	releaseTimeout = time.Second
)

// advance sends all requests of a transaction that can be sent now: the Prepares, and the Decide once all participants
// have prepared.
func (r *Router) advance(now time.Time, t *transaction) {
	if t.mustProbe && !r.haveAnswered(now, t, t.parties) {
		return
	}
	t.mustProbe = false
	home := t.home()
	attempt := t.attempt
	allPrepared := true
	for _, p := range t.participants() {
		if p.isPrepared {
			continue
		}
		allPrepared = false
		if p.step == nil {
			r.prepare(now, p)
			if t.attempt != attempt {
				// The step failed immediately and ended the attempt.
				return
			}
		}
		if p.waits {
			break
		}
	}
	if home.step != nil {
		return
	}
	if homeHasAnswered := len(t.parties) == 1 || r.haveAnswered(now, t, t.parties[len(t.parties)-1:]); !homeHasAnswered || !allPrepared {
		return
	}
	if message := t.checkResultSize(); message != "" {
		r.refuse(now, t.call, ReasonInvalid, message)
		return
	}
	r.decide(now, t)
}

// checkResultSize returns an error message if the results of all groups may not fit into the response to a Decide, and
// "" otherwise. It must run before the Decide. Otherwise a transaction could delete or replace values, and then fail to
// return them. The home group limits its own results to limits.EntryResultBytesMax.
func (t *transaction) checkResultSize() string {
	resultBytes := 0
	for _, p := range t.participants() {
		resultBytes += p.resultBytes
	}
	switch {
	case t.call.kind == kindWrite && resultBytes > limits.EntryResultBytesMax:
		return overLimitMessage(limits.EntryResultBytesMax)
	case resultBytes > limits.RequestResultBytesMax-limits.EntryResultBytesMax:
		return overLimitMessage(limits.RequestResultBytesMax)
	}
	return ""
}

// haveAnswered reports whether all given groups have responded recently. It sends an empty read, as a probe, to each
// group that has not.
func (r *Router) haveAnswered(now time.Time, t *transaction, parties []*party) bool {
	answered := true
	attempt := t.attempt
	for _, p := range parties {
		if r.routes.hasAnswered(now, p.group) {
			continue
		}
		answered = false
		if p.step == nil {
			part := &flotillav1.TxnPart{Shard: uint64(p.leadShard())}
			r.sendStep(now, p, kindRead, &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: []*flotillav1.TxnPart{part}})
		}
		if t.attempt != attempt {
			// The step failed immediately and ended the attempt.
			return false
		}
	}
	return answered
}

// graceMs returns the extra time that participants wait for the next message. Nodes may be busy while they append a
// large transaction to their logs.
func (t *transaction) graceMs() uint32 {
	return uint32(limits.ExtraTime(t.call.Bytes).Milliseconds() / 4)
}

func (r *Router) prepare(now time.Time, p *party) {
	txn := &flotillav1.Txn{
		Step:  flotillav1.Txn_PREPARE,
		Parts: wireParts(p.parts),
		Home:  p.txn.home().number.wire(),
		Wait:  p.waits && !p.yields(),
		Runs:  len(p.txn.call.Request.GetPrograms()) > 0,

		PatienceMs: p.txn.graceMs(),
		Results:    p.wantsForecast(),
		Yields:     p.yields(),
		Ticket:     p.txn.call.Request.GetTicket(),
		Shared:     p.txn.isShared,
		HoldsLocks: slices.ContainsFunc(p.txn.participants(), func(other *party) bool { return other.isPrepared }),
	}
	p.inviteOffer(txn)
	r.sendStep(now, p, kindWrite, txn)
}

func (r *Router) decide(now time.Time, t *transaction) {
	home := t.home()
	c := t.call
	txn := &flotillav1.Txn{Step: flotillav1.Txn_DECIDE, Parts: wireParts(home.parts), Verdict: flotillav1.Txn_COMPARED}
	txn.Ticket, txn.Shared = c.Request.GetTicket(), t.isShared
	if t.bundle != nil {
		txn.Members = uint32(t.bundle.size)
	}
	for _, p := range t.participants() {
		txn.Participants = append(txn.Participants, p.number.wire())
		if t.isShared {
			txn.Groups = append(txn.Groups, uint64(p.group))
		}
		txn.Results = txn.Results || p.needsResults(c)
		if !p.conditionsHold {
			txn.Verdict = flotillav1.Txn_NOT_COMPARED
		}
		for _, f := range p.failures {
			txn.OpsFail = txn.OpsFail || !f.GetOtherwise()
			txn.OtherwiseFails = txn.OtherwiseFails || f.GetOtherwise()
		}
	}
	if c.kind == kindWrite {
		c.number = home.number
		c.numbered = true
	}
	r.sendStep(now, home, kindWrite, txn)
}

// needsResults reports whether the caller needs one of the group's results that the router does not have yet.
func (p *party) needsResults(c *Call) bool {
	return slices.ContainsFunc(p.parts, func(part *part) bool {
		return (p.forecast == nil && c.needsResultsOf(part.wire.Ops)) || c.needsResultsOf(part.wire.Otherwise)
	})
}

// wantsForecast reports whether the group should return its results early, with the response to its Prepare (a forecast).
// That saves the caller from waiting for the Resolves, unless it has to wait for some participant anyway.
func (p *party) wantsForecast() bool {
	c := p.txn.call
	needsResolve := func(part *part) bool {
		return part.group != p.txn.home().group && (c.needsNewVersions(part.wire.Ops) || c.needsResultsOf(part.wire.Otherwise))
	}
	return !p.txn.isShared && p.needsResults(c) && !slices.ContainsFunc(p.txn.parts, needsResolve)
}

// answersPrograms reports whether the group has to record responses to Redis commands (Request.Programs). Only the home
// group can do that.
func (p *party) answersPrograms() bool {
	return slices.ContainsFunc(p.parts, func(part *part) bool { return len(part.wire.Programs) > 0 })
}

func wireParts(parts []*part) []*flotillav1.TxnPart {
	messages := make([]*flotillav1.TxnPart, len(parts))
	for i, p := range parts {
		messages[i] = p.wire
	}
	return messages
}

func (n number) wire() *flotillav1.TxnNumber {
	return &flotillav1.TxnNumber{Shard: uint64(n.shard), ClientId: n.session.id, BirthMs: n.session.birthMS, Seq: n.seq}
}

// handleStepResponse continues a transaction after the response to a step.
func (r *Router) handleStepResponse(now time.Time, c *Call, p *flotillav1.Response) {
	t := c.party.txn
	if c.kind == kindOutcome {
		r.handleOutcome(now, t, p.GetOutcome())
		return
	}
	if c.numbered {
		c.number.session.accepted = true
	}
	switch c.Request.Txn.Step {
	case flotillav1.Txn_PREPARE:
		r.handlePrepareResponse(now, c.party, p)
	case flotillav1.Txn_DECIDE:
		r.handleDecideResponse(now, t, p)
	default:
		// A probe has shown that the group is available.
		r.advance(now, t)
	}
}

// handlePrepareResponse handles the response to a Prepare.
func (r *Router) handlePrepareResponse(now time.Time, p *party, answer *flotillav1.Response) {
	t := p.txn
	p.resultBytes = int(answer.GetResultBytes())
	p.mayBePrepared = true
	p.failures = answer.GetFailures()
	switch answer.GetVerdict() {
	case flotillav1.Txn_COMPARED:
		p.isPrepared = true
		p.conditionsHold = true
		if len(answer.GetResults()) > 0 {
			p.forecast = answer.GetResults()
		}
	case flotillav1.Txn_NOT_COMPARED:
		p.isPrepared = true
		if len(t.call.Request.GetOtherwise()) == 0 {
			// A compare failed, and there are no operations for that case.
			r.finish(now, t.call, &flotillav1.Response{Group: uint64(p.group)}, nil)
			return
		}
	default:
		r.failInternally(now, t, msgIncomplete)
		return
	}
	r.advance(now, t)
}

// handleDecideResponse handles the response to a Decide.
func (r *Router) handleDecideResponse(now time.Time, t *transaction, p *flotillav1.Response) {
	if p.GetUndone() {
		// The home has closed its number, so the participants may be released.
		t.inDoubt = false
		r.finish(now, t.call, t.undoneResponse(p), nil)
		return
	}
	t.decided = true
	c := t.call
	conditionsHold := p.GetVerdict() == flotillav1.Txn_COMPARED
	results := t.resultsOf(p, conditionsHold)
	if results == nil || p.GetVerdict() == flotillav1.Txn_UNDECIDED {
		r.failInternally(now, t, msgIncomplete)
		return
	}
	for _, party := range t.parties {
		party.number.finish()
		r.acknowledge(now, party.number, party.resultsIn(p), nil)
	}
	c.numbered = false
	r.finish(now, c, &flotillav1.Response{
		Compared: conditionsHold,
		Results:  results,
		Group:    p.GetGroup(),
		Replayed: p.GetReplayed(),
	}, nil)
}

// resultsOf puts the results of all groups in the order of the call. It returns nil if some
// are missing.
func (t *transaction) resultsOf(p *flotillav1.Response, conditionsHold bool) []*flotillav1.Result {
	q := t.call.Request
	ops := q.GetOps()
	if !conditionsHold {
		ops = q.GetOtherwise()
	}
	results := make([]*flotillav1.Result, len(ops))
	if !collect(results, t.home().parts, conditionsHold, p.GetResults()) {
		return nil
	}
	for _, party := range t.participants() {
		partyResults := party.resultsIn(p)
		if !collect(results, party.parts, conditionsHold, partyResults) && (partyResults != nil || party.needsResults(t.call)) {
			return nil
		}
	}
	for i, result := range results {
		if result == nil {
			results[i] = &flotillav1.Result{}
		}
	}
	return results
}

// resultsIn returns the group's results from the response to a Decide, or else from its forecast.
func (p *party) resultsIn(answer *flotillav1.Response) []*flotillav1.Result {
	if p == p.txn.home() {
		return answer.GetResults()
	}
	for _, a := range answer.GetParts() {
		if a.GetShard() == uint64(p.leadShard()) {
			return a.GetResults()
		}
	}
	if answer.GetVerdict() == flotillav1.Txn_COMPARED {
		return p.forecast
	}
	return nil
}

// msgIncomplete is the error message for a response that has no verdict or the wrong number of results.
const msgIncomplete = "the answer to a step of a transaction is incomplete"

// failInternally ends a call because a server's response violates the protocol.
func (r *Router) failInternally(now time.Time, t *transaction, message string) {
	f := r.failure(t.call, ReasonInternal)
	f.Last = Cause(flotillav1.Code_INTERNAL)
	f.setDetail(detail{message: message})
	r.finish(now, t.call, nil, f)
}

// askOutcome asks the home group whether a Decide has taken effect. If not, the query prevents it from doing so later.
func (r *Router) askOutcome(now time.Time, t *transaction) {
	writeID := t.home().number.id()
	r.sendRequest(now, t.home(), kindOutcome, &flotillav1.Request{Outcome: &flotillav1.Outcome{ClientId: writeID.Client, BirthMs: writeID.BirthMS, Seq: writeID.Seq}})
}

// handleOutcome continues a transaction after the home group has said whether its Decide took effect.
func (r *Router) handleOutcome(now time.Time, t *transaction, o flotillav1.OutcomeState) {
	switch o {
	case flotillav1.OutcomeState_NOT_APPLIED:
		t.inDoubt = false
		r.retryTxn(now, t, Cause(flotillav1.Code_MOVED), detail{})
	case flotillav1.OutcomeState_APPLIED:
		// Repeat the Decide to fetch the recorded response from whichever group now owns the home shard.
		t.decided = true
		r.decide(now, t)
	default:
		r.finish(now, t.call, nil, r.failure(t.call, ReasonSessionExpired))
	}
}

// keepAlive repeats the Prepares without their parts, so that the participants keep waiting. It also does so while the
// original Prepare is unanswered: on a slow connection, a group would abort the transaction before its response arrives.
func (r *Router) keepAlive(now time.Time, t *transaction) {
	r.scheduleKeepAlive(now, t)
	for _, p := range t.participants() {
		if !p.isPrepared && (p.step == nil || p.step.state != stateInFlight) {
			continue
		}
		r.drop(p.keepAlive)
		p.keepAlive = r.newStep(p, kindWrite, &flotillav1.Request{Txn: &flotillav1.Txn{Step: flotillav1.Txn_PREPARE,
			Home: t.home().number.wire(), PatienceMs: t.graceMs(), Yields: p.yields(), Ticket: t.call.Request.GetTicket(),
			HoldsLocks: p.isPrepared}})
		r.start(now, p.keepAlive)
	}
}

func (r *Router) scheduleKeepAlive(now time.Time, t *transaction) {
	wakeAt := now.Add(keepAliveEvery)
	if len(t.parties) < 2 || wakeAt.After(t.call.Deadline) {
		wakeAt = t.call.Deadline
	}
	r.timers.set(t.call, wakeAt)
}

// abortAttempt aborts an attempt. Each group that may have prepared gets a Resolve. That also closes the sequence
// number of the group's Prepare, so that a delayed Prepare has no effect.
func (r *Router) abortAttempt(now time.Time, t *transaction) {
	for _, p := range t.parties {
		if p.number.session == nil {
			// The attempt only reads, so it holds no locks.
			r.dropSteps(p)
			continue
		}
		if !p.mayBePrepared && p.step != nil {
			p.mayBePrepared = p.step.mayHaveEffect()
		}
		r.dropSteps(p)
		if p == t.home() || !p.mayBePrepared {
			p.number.finish()
			continue
		}
		c := &Call{
			Request: &flotillav1.Request{Txn: &flotillav1.Txn{
				Step:        flotillav1.Txn_RESOLVE,
				Participant: p.number.wire(),
				Verdict:     flotillav1.Txn_ABORTED,
			}},
			Deadline:     now.Add(releaseTimeout),
			kind:         kindOutcome,
			shard:        p.leadShard(),
			internal:     true,
			numbering:    numbering{number: p.number, ackOnly: true},
			callProgress: newProgress(),
		}
		r.timers.set(c, c.Deadline)
		r.start(now, c)
	}
	t.forgetAttempt()
	t.call.numbered = false
}

package routing

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// transaction carries out a call whose keys are in several shards. It consists of attempts.
// Each attempt groups the parts by the newest routes, has new numbers, and takes steps: calls
// that the router makes itself.
type transaction struct {
	call   *Call
	parts  []*part // ascending by shard
	method method

	// Of the current attempt:
	parties []*party // ascending by group. The last is the home
	ordered bool     // prepare one group after another, and wait for locked keys
	probes  bool     // prepare nothing until all groups have answered something
	attempt int      // changes when the attempt ends
	doubt   bool     // a Decide that has ended may have had an effect
	decided bool     // the home has committed

	reads reading
}

// method is how a transaction is carried out.
type method uint8

const (
	methodCommit   method = iota // Prepare and Decide; see commit.go
	methodTogether               // reads as of one time; see together.go
	methodEach                   // stale reads, each on its own
)

// party is a group that takes part in an attempt.
type party struct {
	txn      *transaction
	group    raft.GroupID
	parts    []*part // ascending by shard. The last leads: its shard numbers the steps
	number   number
	step     *Call // in progress; nil: none
	alive    *Call // the last Prepare that was only repeated
	done     bool  // the group has prepared, or its parts have been read
	compared bool  // the compares of its parts hold
	touched  bool  // a Prepare may have reached the group
	bytes    int   // the most that the values in the group's results can have together
}

func (p *party) lead() shardmap.ShardID { return p.parts[len(p.parts)-1].shard() }

func (t *transaction) home() *party { return t.parties[len(t.parties)-1] }

// atHome reports whether the part at a place was in the same group as the number of the call, in the last attempt.
func (t *transaction) atHome(place int) bool {
	return slices.ContainsFunc(t.parts, func(lead *part) bool {
		return lead.shard() == t.call.number.shard && lead.group == t.parts[place].group
	})
}

func (t *transaction) participants() []*party { return t.parties[:len(t.parties)-1] }

// admitTransaction admits a call whose keys are not all in one shard.
func (r *Router) admitTransaction(now time.Time, c *Call) {
	parts, ok := split(c.Request, len(r.routes.owners))
	why := tooLarge(c.Request, r.routes.current.Level)
	switch {
	case len(parts) == 0 || c.kind == kindOutcome:
		r.refuse(now, c, ReasonInvalid, noShard(c.Request.GetShard(), len(r.routes.owners)))
		return
	case !ok:
		r.refuse(now, c, ReasonCrossShard, "a scan or clear cannot be part of a transaction on several shards")
		return
	case r.routes.current.Level < protocol.Level2:
		r.refuse(now, c, ReasonCrossShard, "the cluster must first finish its upgrade (flotilla upgrade finish); until then, give the keys a common {tag}")
		return
	case why != "":
		r.refuse(now, c, ReasonInvalid, why)
		return
	}
	c.txn = &transaction{call: c, parts: parts, method: methodOf(c)}
	c.places = c.placeSpace[:0]
	for _, p := range parts {
		c.places = append(c.places, p.shard())
	}
	r.begin(now, c)
}

func noShard(shard uint64, shards int) string {
	return fmt.Sprintf("shard %d does not exist: there are %d shards, numbered from 0", shard, shards)
}

// refuse ends a call that is wrong.
func (r *Router) refuse(now time.Time, c *Call, reason Reason, why string) {
	f := r.failure(c, reason)
	f.Last, f.Message = Cause(flotillav1.Code_INVALID), why
	r.finish(now, c, nil, f)
}

func methodOf(c *Call) method {
	switch {
	case c.kind != kindRead || len(c.Request.GetCompares()) > 0:
		return methodCommit
	case c.Request.GetConsistency() == flotillav1.Consistency_STALE:
		return methodEach
	}
	return methodTogether
}

// startAttempt starts an attempt.
func (r *Router) startAttempt(now time.Time, t *transaction) {
	c := t.call
	if !r.gather(t) {
		r.failed(now, c, CauseNobody, "")
		return
	}
	if slices.ContainsFunc(t.participants(), (*party).answersPrograms) { // a shard has moved, or the map is out of date
		f := r.failure(c, ReasonDeadline) // the caller has to repeat it elsewhere, and not wait here
		f.Last, f.Message, f.Possible = Cause(flotillav1.Code_BUSY), "another group has to decide", false
		r.refresh()
		r.finish(now, c, nil, f)
		return
	}
	c.state = stateStepping
	t.ordered = t.ordered || c.Bytes > len(t.parties)*limits.PieceBytes // large parts would keep all groups busy at once
	r.timers.set(c, c.Deadline)
	switch t.method {
	case methodCommit:
		if !r.number(now, t) {
			r.failed(now, c, CauseWindow, "")
			return
		}
		r.scheduleKeepAlive(now, t)
		r.advance(now, t)
	default:
		r.read(now, t)
	}
}

// gather finds the groups that take part. It returns false if a shard has none.
func (r *Router) gather(t *transaction) bool {
	t.forgetAttempt()
	for _, part := range t.parts {
		owner := r.routes.owner(part.shard())
		part.group = owner
		if g := r.routes.group(owner); g == nil || len(g.members) == 0 {
			r.routes.dropHint(part.shard())
			t.forgetAttempt()
			return false
		}
		at, found := slices.BinarySearchFunc(t.parties, owner, func(p *party, id raft.GroupID) int { return cmp.Compare(p.group, id) })
		if !found || t.method == methodEach {
			t.parties = slices.Insert(t.parties, at, &party{txn: t, group: owner})
		}
		t.parties[at].parts = append(t.parties[at].parts, part)
	}
	return true
}

// number takes the numbers of an attempt. It returns false if a shard has none to give.
func (r *Router) number(now time.Time, t *transaction) bool {
	for i, p := range t.parties {
		var ok bool
		p.number, ok = r.sessions.next(now, p.group).newNumber(p.lead())
		if !ok {
			for _, taken := range t.parties[:i] {
				taken.number.finish()
			}
			t.forgetAttempt()
			return false
		}
	}
	return true
}

// step sends a step of a transaction to a group.
func (r *Router) step(now time.Time, p *party, kind kind, txn *flotillav1.Txn) {
	r.request(now, p, kind, &flotillav1.Request{Txn: txn})
}

// request sends a group a request on behalf of a transaction.
func (r *Router) request(now time.Time, p *party, kind kind, q *flotillav1.Request) {
	p.step = r.newStep(p, kind, q)
	r.start(now, p.step)
}

func (r *Router) newStep(p *party, kind kind, q *flotillav1.Request) *Call {
	q.Times = p.txn.call.Request.GetTimes()
	q.Owner = p.txn.call.Request.GetOwner()
	if p.txn.fetchesValues() || kind == kindWrite {
		q.ReplyBytes = p.txn.call.Request.GetReplyBytes()
	}
	c := &Call{
		Request:     q,
		Deadline:    p.txn.call.Deadline,
		DeadlineMax: p.txn.call.DeadlineMax,
		Bytes:       p.txn.call.Bytes,
		kind:        kind,
		shard:       p.lead(),
		number:      p.number,
		numbered:    kind == kindWrite,
		internal:    true,
		party:       p,
		history:     history{last: causeNone, notLocal: !p.txn.fetchesValues()},
	}
	r.timers.set(c, c.Deadline)
	return c
}

// dropSteps forgets the steps that a group has not answered.
func (r *Router) dropSteps(p *party) {
	r.drop(p.step)
	r.drop(p.alive)
	p.step, p.alive = nil, nil
}

func (r *Router) drop(c *Call) {
	if c != nil {
		r.untrack(c)
		r.timers.remove(c)
		c.state = stateDone
	}
}

// pinned reports whether a step must go to the group that the attempt has for it.
func (c *Call) pinned() bool {
	return c.party != nil && c.Request.Txn != nil && !c.party.txn.decided
}

// ends reports whether a cause ends a step, because the transaction has to decide what follows.
func (c *Call) ends(cause Cause) bool {
	switch {
	case c.party == nil:
		return false
	case cause == CauseLocked, flotillav1.Code(cause) == flotillav1.Code_BUSY:
		// The group may be busy with transactions that wait for locks of this one.
		return c.prepares() && !c.Request.Txn.Wait
	case flotillav1.Code(cause) == flotillav1.Code_MOVED:
		return c.pinned()
	}
	return cause == CauseClosed || flotillav1.Code(cause) == flotillav1.Code_SESSION_EXPIRED
}

// prepares reports whether a call is a Prepare.
func (c *Call) prepares() bool {
	return c.party != nil && c.Request.GetTxn().GetStep() == flotillav1.Txn_PREPARE
}

// holdsUp reports whether a step that has to wait would keep keys locked in other groups, although it
// has had no effect. Then the attempt is given up.
func (c *Call) holdsUp(rule rule) bool {
	if c.party == nil || rule.busy {
		return false
	}
	t := c.party.txn
	othersHaveLocks := t.method == methodCommit && len(t.parties) > 1 && !t.probes
	mayBeDecided := t.decided || t.doubt || c.kind == kindOutcome || c.history.possible
	return c.prepares() || othersHaveLocks && !mayBeDecided
}

// stepEnded continues a transaction after a step.
func (r *Router) stepEnded(now time.Time, c *Call, p *flotillav1.Response, f *Failure) {
	party, t := c.party, c.party.txn
	if c.Request.Times && p != nil && len(t.call.Steps) < stepsMax {
		t.call.Steps = append(t.call.Steps, stepOf(c, now, p))
	}
	if party.alive == c {
		party.alive = nil
		if f != nil && f.Last == CauseClosed && !t.uncertain() {
			r.again(now, t, CauseClosed, f.Message)
		}
		return
	}
	party.step = nil
	t.call.history.attempts += c.history.attempts
	switch {
	case f != nil:
		r.stepFailed(now, c, f)
	case t.method == methodCommit && p.GetNeedBytes() > 0:
		r.askForRoomOfAll(now, t, int(p.NeedBytes))
	case t.method == methodCommit:
		r.stepAnswered(now, c, p)
	default:
		r.readAnswered(now, c, p)
	}
}

// stepFailed decides what follows a step that no retry can help.
func (r *Router) stepFailed(now time.Time, c *Call, f *Failure) {
	t := c.party.txn
	if c.Request.GetTxn().GetStep() == flotillav1.Txn_DECIDE {
		t.doubt = t.doubt || f.Possible
	} else {
		c.party.touched = c.party.touched || f.Possible
	}
	h := &t.call.history
	h.last, h.message = f.Last, f.Message
	switch {
	case f.Reason != reasonStep:
		r.finish(now, t.call, nil, r.failure(t.call, f.Reason))
	case !t.doubt:
		r.again(now, t, f.Last, f.Message)
	case flotillav1.Code(f.Last) == flotillav1.Code_SESSION_EXPIRED:
		r.finish(now, t.call, nil, r.failure(t.call, ReasonSessionExpired))
	default:
		r.askOutcome(now, t)
	}
}

// again gives the attempt up, and makes another at once or after a wait.
func (r *Router) again(now time.Time, t *transaction, cause Cause, message string) {
	c, h, rule := t.call, &t.call.history, ruleFor(cause)
	expired := flotillav1.Code(cause) == flotillav1.Code_SESSION_EXPIRED
	if expired {
		h.renewals++
	}
	renewals := renewalsMax * len(t.parties)
	rerouted := slices.ContainsFunc(t.parts, func(p *part) bool { return r.routes.owner(p.shard()) != p.group })
	r.release(now, t)
	h.last, h.message = cause, message
	t.ordered = t.ordered || rule.busy
	t.probes = !rule.busy && !expired && rule.next != stepFollowMove
	if rule.refresh {
		r.refresh()
	}
	retriesAtOnce := h.redirects < redirectsMax && (rerouted || cause == CauseLocked)
	switch {
	case h.renewals > renewals:
		r.finish(now, c, nil, r.failure(c, ReasonSessionExpired))
	case expired, retriesAtOnce:
		h.redirects++
		r.startAttempt(now, t)
	default:
		r.wait(now, c, rule)
	}
}

// uncertain reports whether the current attempt may have had an effect, or may still have one.
func (t *transaction) uncertain() bool {
	if t.doubt || t.decided || len(t.parties) == 0 {
		return t.doubt || t.decided
	}
	step := t.home().step
	return step != nil && step.Request.GetTxn().GetStep() == flotillav1.Txn_DECIDE && step.uncertain()
}

// trouble adds to a call's history what its steps in progress have met.
func (t *transaction) trouble(h *history) {
	for _, p := range t.parties {
		if p.step == nil {
			continue
		}
		h.attempts += p.step.history.attempts
		if last := p.step.history.last; last != causeNone {
			h.last, h.message = last, p.step.history.message
			h.damage = p.step.history.damage
		}
	}
}

// conclude clears up after the last attempt of a call.
func (r *Router) conclude(now time.Time, t *transaction) {
	if !t.uncertain() {
		r.release(now, t)
		return
	}
	for _, p := range t.parties {
		r.dropSteps(p)
		if p != t.home() || !t.call.numbered {
			p.number.finish()
		}
	}
	t.forgetAttempt()
}

// forgetAttempt forgets the attempt.
func (t *transaction) forgetAttempt() {
	t.parties, t.doubt, t.decided = nil, false, false
	t.attempt++
}

// movedShard is the shard that a group says has moved. If several were asked for, the answer
// has to name it.
func movedShard(c *Call, p *flotillav1.Response) (shardmap.ShardID, bool) {
	asked := c.Request.GetTxn().GetParts()
	if len(asked) < 2 {
		return c.shard, true
	}
	if named := p.GetParts(); len(named) > 0 {
		for _, part := range asked {
			if part.Shard == named[0].GetShard() {
				return shardmap.ShardID(part.Shard), true
			}
		}
	}
	return 0, false
}

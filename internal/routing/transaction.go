package routing

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// transaction coordinates a call whose keys are in several shards, in one or more attempts. The call is split into one part
// for each shard. Each attempt assigns the parts to groups (parties) by the newest routes, and takes new sequence numbers.
// It then sends steps: the router's own requests to these groups, such as a Prepare or a Decide. In a two-phase commit, a
// Prepare locks the keys of a participant, and the Decide commits at the last party, the home. A bundle is a transaction
// into which those of several callers, its members, are merged.
type transaction struct {
	call *Call
	// parts is sorted by shard. It is nil before the first attempt.
	parts  []*part
	method method
	// offeredHome is the group that has offered to decide the next attempt, or 0; see hotkeys.go.
	offeredHome raft.GroupID
	// hasHadOffer is true if a group has ever made such an offer.
	hasHadOffer bool

	// conflicts counts the attempts that have ended at a locked key.
	conflicts int
	// avoidsSharedHome is true if a shared attempt has failed for a reason that may be its home.
	avoidsSharedHome bool

	// The fields from parties to decided describe the current attempt.

	// parties has the participants, sorted by group, and then the home group, which decides the transaction.
	parties []*party
	// isShared is true if the attempt takes marks instead of locks; see shared.go.
	isShared bool
	// isSequential is true if Prepares wait for locked keys; see waits.go.
	isSequential bool
	// mustProbe is true if all groups must have responded recently before the first one is prepared.
	mustProbe bool
	// attempt is incremented when an attempt ends.
	attempt int
	// inDoubt is true if a failed Decide may have had an effect.
	inDoubt bool
	// decided is true once the home group has committed.
	decided bool

	reads readProgress

	member membership
	// bundle is nil unless the transaction is a bundle.
	bundle *bundleState
}

// method is how a transaction is carried out.
type method uint8

const (
	// methodCommit uses two-phase commit; see commit.go.
	methodCommit method = iota
	// methodSnapshot reads a consistent snapshot without locks; see multiread.go.
	methodSnapshot
	// methodStale sends an independent stale read to each shard.
	methodStale
)

// party is a group that takes part in an attempt.
type party struct {
	txn   *transaction
	group raft.GroupID
	// parts is sorted by shard.
	parts  []*part
	number number
	// step is the request to the group that is in progress, such as a Prepare, or nil.
	step *Call
	// keepAlive is the keep-alive Prepare in progress, or nil.
	keepAlive *Call
	// waits is true if its Prepare waits for locked keys. Higher groups are prepared only after it.
	waits bool
	// isPrepared is true once the group has prepared.
	isPrepared bool
	// conditionsHold is true if all compares of the parts succeeded.
	conditionsHold bool
	// mayBePrepared is true if a Prepare may have reached the group.
	mayBePrepared bool
	// resultBytes is an upper bound on the total size of the values in the group's results.
	resultBytes int
	// forecast has the results that the parts' Ops will have, if the response to the Prepare had them.
	forecast []*flotillav1.Result
	// failures has the operations that would fail in this group, in either branch.
	failures []*flotillav1.OpFailure
}

// leadShard returns the party's highest shard, by which its steps are routed and numbered.
func (p *party) leadShard() shardmap.ShardID { return p.parts[len(p.parts)-1].shard() }

func (t *transaction) home() *party { return t.parties[len(t.parties)-1] }

// isAtHome reports whether one of the transaction's shards belonged to the home group in the last attempt, and so had no locks.
func (t *transaction) isAtHome(shard shardmap.ShardID) bool {
	groupOf := func(shard shardmap.ShardID) raft.GroupID {
		i, _ := slices.BinarySearch(t.call.laneShards, shard)
		return t.parts[i].group
	}
	return !t.isShared && groupOf(shard) == groupOf(t.call.number.shard)
}

func (t *transaction) participants() []*party { return t.parties[:len(t.parties)-1] }

// admitTransaction admits a call whose keys are not all in one shard.
func (r *Router) admitTransaction(now time.Time, c *Call) {
	shards, ok := appendTxnShards(c.laneShardsBuf[:0], c.Request, r.routes.sharding())
	limitMessage := exceededLimit(c.Request)
	switch {
	case len(shards) == 0 || c.kind == kindOutcome:
		r.refuse(now, c, ReasonInvalid, noShardMessage(c.Request.GetShard(), len(r.routes.owners)))
		return
	case c.Request.Snapshot != nil:
		r.refuse(now, c, ReasonCrossShard, "a read of a snapshot must be spread if it has keys in several shards")
		return
	case c.KeepsSession:
		r.refuse(now, c, ReasonCrossShard, "a transaction on several shards cannot keep the session of its caller")
		return
	case !ok:
		r.refuse(now, c, ReasonCrossShard, "a scan or clear cannot be part of a transaction on several shards")
		return
	case limitMessage != "":
		r.refuse(now, c, ReasonInvalid, limitMessage)
		return
	}
	c.txn = &transaction{call: c, method: methodOf(c)}
	c.laneShards = shards
	r.begin(now, c)
}

func noShardMessage(shard uint64, shardCount int) string {
	return fmt.Sprintf("shard %d does not exist: there are %s, numbered from 0", shard, phrase.Count(shardCount, "shard"))
}

// refuse ends a call whose request is invalid.
func (r *Router) refuse(now time.Time, c *Call, reason Reason, message string) {
	f := r.failure(c, reason)
	f.Last = Cause(flotillav1.Code_INVALID)
	f.setDetail(detail{message: message})
	r.finish(now, c, nil, f)
}

func methodOf(c *Call) method {
	switch {
	case c.kind != kindRead || len(c.Request.GetCompares()) > 0 || c.Request.GetTicket() != 0:
		return methodCommit
	case c.Request.GetConsistency() == flotillav1.Consistency_STALE:
		return methodStale
	}
	return methodSnapshot
}

// startAttempt assigns the parts to their current groups and sends the first steps.
func (r *Router) startAttempt(now time.Time, t *transaction) {
	c := t.call
	if t.parts == nil {
		t.parts = split(c.Request, c.laneShards, r.routes.sharding())
	}
	hasParties := r.findParties(t)
	if t.hasStrayMember() {
		r.Cancel(now, c, ReasonCancelled)
		return
	}
	if !hasParties {
		r.handleFailure(now, c, CauseNobody, detail{})
		return
	}
	if slices.ContainsFunc(t.participants(), (*party).answersPrograms) {
		// A shard has moved, or the map is out of date. Waiting would not help: the caller has to run the commands
		// again in another group.
		f := r.failure(c, ReasonDeadline)
		f.Last = Cause(flotillav1.Code_BUSY)
		f.setDetail(detail{message: "another group has to decide"})
		f.Possible = false
		r.refresh()
		r.finish(now, c, nil, f)
		return
	}
	t.addSharedHome(now, r)
	t.takeOffer()
	c.state = stateStepping
	t.chooseWaits(now, &r.routes)
	r.timers.set(c, c.Deadline)
	switch t.method {
	case methodCommit:
		if !r.assignNumbers(now, t) {
			r.handleFailure(now, c, CauseWindow, detail{})
			return
		}
		r.scheduleKeepAlive(now, t)
		r.advance(now, t)
	default:
		r.startRead(now, t)
	}
}

// findParties groups the parts by their owners. It returns false if a shard has no known owner.
func (r *Router) findParties(t *transaction) bool {
	t.forgetAttempt()
	for _, part := range t.parts {
		owner := r.routes.owner(part.shard())
		part.group = owner
		if !r.routes.hasMembers(owner) {
			r.routes.dropHint(part.shard())
			t.forgetAttempt()
			return false
		}
		index, found := slices.BinarySearchFunc(t.parties, owner, func(p *party, id raft.GroupID) int { return cmp.Compare(p.group, id) })
		if !found || t.method == methodStale {
			t.parties = slices.Insert(t.parties, index, &party{txn: t, group: owner})
		}
		t.parties[index].parts = append(t.parties[index].parts, part)
	}
	return true
}

// assignNumbers assigns a write number to each party. It returns false if a shard's window is full.
func (r *Router) assignNumbers(now time.Time, t *transaction) bool {
	for i, p := range t.parties {
		var ok bool
		p.number, ok = r.sessions.next(now, p.group).newNumber(p.leadShard())
		if !ok {
			for _, numberedParty := range t.parties[:i] {
				numberedParty.number.finish()
			}
			t.forgetAttempt()
			return false
		}
	}
	return true
}

// sendStep sends a step of a transaction to a group.
func (r *Router) sendStep(now time.Time, p *party, kind kind, txn *flotillav1.Txn) {
	r.sendRequest(now, p, kind, &flotillav1.Request{Txn: txn})
}

// sendRequest sends a group a request on behalf of a transaction.
func (r *Router) sendRequest(now time.Time, p *party, kind kind, q *flotillav1.Request) {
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
		Request:      q,
		Deadline:     p.txn.call.Deadline,
		DeadlineMax:  p.txn.call.DeadlineMax,
		Bytes:        p.txn.call.Bytes,
		kind:         kind,
		shard:        p.leadShard(),
		internal:     true,
		numbering:    numbering{number: p.number, numbered: kind == kindWrite},
		txnRole:      txnRole{party: p},
		callProgress: newProgress(),
	}
	c.history.notLocal = !p.txn.fetchesValues()
	r.timers.set(c, c.Deadline)
	return c
}

// dropSteps forgets the steps that a group has not answered.
func (r *Router) dropSteps(p *party) {
	r.drop(p.step)
	r.drop(p.keepAlive)
	p.step = nil
	p.keepAlive = nil
}

func (r *Router) drop(c *Call) {
	if c != nil {
		r.untrack(c)
		r.timers.remove(c)
		c.state = stateDone
	}
}

// isPinned reports whether a step must go to its party's group, and must not follow a shard that moves.
func (c *Call) isPinned() bool {
	return c.party != nil && c.Request.Txn != nil && !c.party.txn.decided
}

// endsStep reports whether a failed step ends at once, so that its transaction decides what follows. Otherwise the step is
// retried like any other call.
func (c *Call) endsStep(cause Cause) bool {
	switch {
	case c.party == nil:
		return false
	case cause == CauseLocked, flotillav1.Code(cause) == flotillav1.Code_BUSY:
		if t := c.party.txn; t.hasMemberInDoubt() && !t.inDoubt {
			// The Decide may wait for a key that only this member needs.
			return true
		}
		if c.party.txn.isShared && c.party == c.party.txn.home() && !c.party.txn.decided {
			return c.kind == kindWrite // Ordinary locks need no such home.
		}
		// The group may be busy with transactions that wait for locks of this one.
		return c.isPrepare() && (!c.Request.Txn.Wait || c.party.txn.offeredHome != 0)
	case flotillav1.Code(cause) == flotillav1.Code_MOVED:
		return c.isPinned()
	}
	return cause == CauseClosed || flotillav1.Code(cause) == flotillav1.Code_SESSION_EXPIRED
}

// isPrepare reports whether a call is a Prepare.
func (c *Call) isPrepare() bool {
	return c.party != nil && c.Request.GetTxn().GetStep() == flotillav1.Txn_PREPARE
}

// wouldHoldUpOthers reports whether backing off would needlessly keep keys locked in other groups. In that case the
// transaction aborts its attempt instead. It cannot do so once a Decide may have had an effect.
func (c *Call) wouldHoldUpOthers(rule rule) bool {
	if c.party == nil || rule.busy {
		return false
	}
	t := c.party.txn
	othersHaveLocks := t.method == methodCommit && len(t.parties) > 1 && !t.mustProbe
	mayBeDecided := t.decided || t.inDoubt || c.kind == kindOutcome || c.history.mayHaveEffect
	return c.isPrepare() || (othersHaveLocks && !mayBeDecided)
}

// handleStepEnd continues a transaction after a step.
func (r *Router) handleStepEnd(now time.Time, c *Call, p *flotillav1.Response, f *Failure) {
	party := c.party
	t := c.party.txn
	if c.Request.Times && p != nil && len(t.call.Steps) < stepsMax {
		t.call.Steps = append(t.call.Steps, stepOf(c, now, p))
	}
	if party.keepAlive == c {
		party.keepAlive = nil
		if f != nil && f.Last == CauseClosed && !t.mayHaveEffect() {
			r.retryTxn(now, t, CauseClosed, f.detail())
		}
		return
	}
	party.step = nil
	t.call.history.attempts += c.history.attempts
	if f != nil && f.Delayed {
		t.call.history.delayed = true
	}
	switch {
	case f != nil:
		r.handleStepFailure(now, c, f)
	case t.method == methodCommit && p.GetNeedBytes() > 0:
		r.endTxnWithNeedBytes(now, t, int(p.NeedBytes))
	case t.method == methodCommit:
		r.handleStepResponse(now, c, p)
	default:
		r.handleReadResponse(now, c, p)
	}
}

// handleStepFailure decides how a transaction continues after one of its steps has failed and will not be retried.
func (r *Router) handleStepFailure(now time.Time, c *Call, f *Failure) {
	t := c.party.txn
	if c.Request.GetTxn().GetStep() == flotillav1.Txn_DECIDE {
		t.inDoubt = t.inDoubt || f.Possible
		t.avoidsSharedHome = t.avoidsSharedHome || (t.isShared && flotillav1.Code(f.Last) == flotillav1.Code_BUSY)
	} else {
		c.party.mayBePrepared = c.party.mayBePrepared || f.Possible
	}
	h := &t.call.history
	h.lastCause = f.Last
	h.detail = f.detail()
	switch {
	case f.Reason == ReasonDeadline:
		r.finish(now, t.call, nil, r.failure(t.call, f.Reason))
	case f.Reason != reasonStep:
		// The steps that are still being retried must not hide the cause.
		failure := r.failure(t.call, f.Reason)
		failure.Last = f.Last
		failure.setDetail(f.detail())
		r.finish(now, t.call, nil, failure)
	case !t.inDoubt:
		r.retryTxn(now, t, f.Last, f.detail())
	case flotillav1.Code(f.Last) == flotillav1.Code_SESSION_EXPIRED:
		r.finish(now, t.call, nil, r.failure(t.call, ReasonSessionExpired))
	default:
		r.askOutcome(now, t)
	}
}

// retryTxn aborts the current attempt, and starts another immediately or after a backoff.
func (r *Router) retryTxn(now time.Time, t *transaction, cause Cause, d detail) {
	c := t.call
	h := &t.call.history
	rule := ruleFor(cause)
	isExpired := flotillav1.Code(cause) == flotillav1.Code_SESSION_EXPIRED
	if isExpired {
		h.renewals++
	}
	renewalLimit := renewalsMax * len(t.parties)
	isRerouted := slices.ContainsFunc(t.parts, func(p *part) bool { return r.routes.owner(p.shard()) != p.group })
	isRerouted = isRerouted || (t.isShared && r.routes.owner(sharedHome) != t.home().group)
	r.abortAttempt(now, t)
	r.counters.Retries++
	h.lastCause = cause
	h.detail = d
	if cause == CauseLocked && c.Request.GetShared() {
		r.routes.sharedLeft = sharedAfterConflict
	}
	if cause == CauseLocked && t.bundle == nil && t.awaitsSharedHome(now, &r.routes) {
		r.backOff(now, c, rule)
		return
	}
	isFirstConflict := cause == CauseLocked && !t.isSequential
	if cause == CauseLocked {
		t.conflicts++
	}
	t.isSequential = t.isSequential || rule.busy
	t.mustProbe = !rule.busy && !isExpired && rule.next != actionFollowMove
	t.avoidsSharedHome = t.avoidsSharedHome || (t.isShared && t.mustProbe)
	if rule.refresh {
		r.refresh()
	}
	retriesAtOnce := h.redirects < redirectsMax && (isRerouted || cause == CauseLocked)
	switch {
	case t.mustDissolve(cause):
		r.Cancel(now, c, ReasonCancelled)
	case h.renewals > renewalLimit:
		r.finish(now, c, nil, r.failure(c, ReasonSessionExpired))
	case isFirstConflict && r.bundler.addAfterConflict(now, c):
	case isExpired, retriesAtOnce:
		h.redirects++
		r.startAttempt(now, t)
	default:
		r.backOff(now, c, rule)
	}
}

// mayHaveEffect reports whether the current attempt may have had an effect, or may still have one.
func (t *transaction) mayHaveEffect() bool {
	if t.inDoubt || t.decided || len(t.parties) == 0 {
		return t.inDoubt || t.decided
	}
	step := t.home().step
	return step != nil && step.Request.GetTxn().GetStep() == flotillav1.Txn_DECIDE && step.mayHaveEffect()
}

// addStepHistory adds the attempts and errors of the steps in progress to h.
func (t *transaction) addStepHistory(h *history) {
	for _, p := range t.parties {
		if p.step == nil {
			continue
		}
		h.attempts += p.step.history.attempts
		h.delayed = h.delayed || p.step.wasDelayed()
		if last := p.step.history.lastCause; last != causeNone {
			h.lastCause = last
			h.detail = p.step.history.detail
			h.damageMessage = p.step.history.damageMessage
		}
	}
}

// conclude cleans up after the last attempt of a transaction.
func (r *Router) conclude(now time.Time, t *transaction) {
	if !t.mayHaveEffect() {
		r.abortAttempt(now, t)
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

// forgetAttempt resets the state of the current attempt without notifying any group.
func (t *transaction) forgetAttempt() {
	t.parties = nil
	t.inDoubt = false
	t.decided = false
	t.attempt++
}

// movedShard returns the shard to which a MOVED response refers. If the request had several shards, the response must
// name one of them.
func movedShard(c *Call, p *flotillav1.Response) (shardmap.ShardID, bool) {
	requestParts := c.Request.GetTxn().GetParts()
	if len(requestParts) < 2 {
		return c.shard, true
	}
	if responseParts := p.GetParts(); len(responseParts) > 0 {
		for _, part := range requestParts {
			if part.Shard == responseParts[0].GetShard() {
				return shardmap.ShardID(part.Shard), true
			}
		}
	}
	return 0, false
}

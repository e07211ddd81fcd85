package routing

import (
	"cmp"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/routing/internal/bundle"
	"github.com/flotilla-kv/flotilla/raft"
)

// Under load, the small cross-shard transactions of many callers (the members) are sent as one transaction: a bundle. The
// call that sends it is the carrier. Package bundle decides who joins and when a bundle is sent. This file builds its
// request, divides its response, and restarts the members if it has had no effect. Groups see an ordinary transaction.
//
// A member's seat is its place in the scheduler. A member goes alone if it runs as its own transaction after all, and is in
// doubt if it has ended with an unknown outcome. methodCommit marks transactions that lock their keys, including some reads.

// bundleReplyBytesMax limits the response to a bundle of reads. Above it, the members read alone, and each is charged
// for its own memory.
const bundleReplyBytesMax = 1 << 20

// bundlesMax is how many bundles a write may join in turn. A bundle that is resent with fewer members counts only once.
const bundlesMax = 3

// bundler connects a router with its scheduler of bundles.
type bundler struct {
	router    *Router
	scheduler bundle.Scheduler[*Call]
	// candidate is scratch memory.
	candidate bundle.Candidate
}

// membership is the state of a caller's transaction as a possible member.
type membership struct {
	seat bundle.Seat[*Call]
	// carrier is the bundle that was sent with the call's operations, or nil.
	carrier *Call
	// firstOp is the index of its first operation in the carrier.
	firstOp int
	// dissolvedCount counts the bundles that have ended without carrying out the call.
	dissolvedCount int
}

// bundleState holds the fields that a transaction needs only if it is a bundle.
type bundleState struct {
	*bundle.Bundle[*Call]
	// size is the number of members with which it was sent.
	size int
	// doubted is the sequence number of the Decide (the commit request) if a member has ended with an unknown outcome. Its
	// caller may ask about that number, so the bundle must not take effect under another.
	doubted *number
}

func newBundler(r *Router) bundler {
	calls := r.options.FrameCalls
	return bundler{router: r, scheduler: bundle.Scheduler[*Call]{CallsMin: calls, IsEager: calls < frameCallsDefault}}
}

// mayJoinBundle reports whether a transaction can share its steps with others, and still get its own results.
func (c *Call) mayJoinBundle(routes *routes) bool {
	q := c.Request
	onlyOps := len(q.GetCompares())+len(q.GetOtherwise())+len(q.GetPrograms()) == 0 && q.GetTicket() == 0
	if !onlyOps || c.Urgent || q.GetTimes() {
		return false
	}
	if c.kind == kindWrite {
		return c.mayShare(routes) || !slices.ContainsFunc(q.GetOps(), needsOwnTxn)
	}
	isSnapshot := q.GetConsistency() == flotillav1.Consistency_LINEARIZABLE && !q.GetSkipSnapshot()
	return isSnapshot && !slices.ContainsFunc(q.GetOps(), func(op *flotillav1.Op) bool { return op.GetGet() == nil })
}

// needsOwnTxn is false for the writes that return no value and have no condition. Values could exceed the limit of a
// response, and the response to an Outcome request cannot tell whose condition has failed.
func needsOwnTxn(op *flotillav1.Op) bool {
	switch o := op.GetOp().(type) {
	case *flotillav1.Op_Put:
		return o.Put.GetCondition() != flotillav1.Put_ALWAYS || o.Put.GetPrevious()
	case *flotillav1.Op_Delete:
		return o.Delete.GetVersion() != 0 || o.Delete.GetPrevious()
	case *flotillav1.Op_Incr, *flotillav1.Op_Append:
		return false
	}
	return true
}

// add offers a transaction to the scheduler, and reports whether it has become a member.
func (b *bundler) add(now time.Time, c *Call) bool {
	if len(c.Request.GetOps()) > bundle.MemberOpsMax || !c.mayJoinBundle(&b.router.routes) {
		return false
	}
	seat := &c.txn.member.seat
	next := b.scheduler.Enter(now, seat, c, b.describe(now, c))
	if !seat.IsMember() {
		return false
	}
	c.state = stateInBundle
	b.router.timers.set(c, seat.WakeAt())
	b.send(now, next)
	return true
}

// describe returns what the scheduler needs to know about a call. The result is valid until the next call.
func (b *bundler) describe(now time.Time, c *Call) *bundle.Candidate {
	routes, d := &b.router.routes, &b.candidate
	*d = bundle.Candidate{
		Groups: d.Groups[:0], ClusterGroups: len(routes.current.Groups) - 1, // One is the config group.
		Ops: len(c.Request.GetOps()), Bytes: c.Bytes, Deadline: c.Deadline, IsPipeline: c.Request.GetDivisible(),
		LockedKeys: d.LockedKeys[:0], Results: bundle.Results{SkipsPutVersions: c.Blind, SkipsAllVersions: c.Request.GetSkipVersions()},
	}
	for _, shard := range c.laneShards {
		d.MustGoAlone = d.MustGoAlone || routes.isMoving(shard)
		owner := routes.owner(shard)
		if i, found := slices.BinarySearch(d.Groups, owner); !found {
			d.Groups = slices.Insert(d.Groups, i, owner)
		}
	}
	isSilent := func(id raft.GroupID) bool { return !routes.hasAnswered(now, id) }
	if d.IsShared = c.mayShare(routes); d.IsShared {
		d.Results.SkipsAll = !c.needsResultsOf(c.Request.Ops)
		d.MustGoAlone = d.MustGoAlone || isSilent(routes.owner(sharedHome))
	} else if c.txn.method == methodCommit {
		d.IsLockingRead = c.kind == kindRead
		sharding := routes.sharding()
		for _, op := range c.Request.GetOps() {
			key, _ := wire.OpKey(op)
			d.LockedKeys = append(d.LockedKeys, bundle.Key{Group: routes.owner(sharding.Shard(key)), Hash: xxhash.Sum64(key)})
		}
		return d
	}
	// A silent group would delay the members that do not need it.
	d.MustGoAlone = d.MustGoAlone || slices.ContainsFunc(d.Groups, isSilent)
	return d
}

// send starts the transaction of a bundle. It does nothing if next is nil.
func (b *bundler) send(now time.Time, next *bundle.Bundle[*Call]) {
	if next == nil || b.router.closing {
		return
	}
	members := next.Members()
	first := members[0]
	q := &flotillav1.Request{Owner: commonOwner(members), SkipVersions: first.Request.GetSkipVersions(), Shared: next.IsShared()}
	carrier := &Call{Request: q, Blind: first.Blind, kind: first.kind, internal: true, callProgress: newProgress()}
	carrier.history.lastCause, carrier.history.detail = first.history.lastCause, first.history.detail
	for _, c := range members {
		c.txn.member.carrier = carrier
		c.txn.member.firstOp = len(q.Ops)
		q.Ops = append(q.Ops, c.Request.GetOps()...)
		if c.kind == kindRead {
			q.ReplyBytes += min(cmp.Or(c.Request.GetReplyBytes(), bundleReplyBytesMax), bundleReplyBytesMax-q.ReplyBytes)
		}
		carrier.Bytes += c.Bytes
		carrier.coverDeadline(c)
	}
	carrier.laneShards, _ = appendTxnShards(nil, q, b.router.routes.sharding())
	carrier.txn = &transaction{call: carrier, method: first.txn.method, bundle: &bundleState{Bundle: next, size: len(members)}}
	// A hot key is probably locked.
	carrier.txn.isSequential = carrier.txn.method == methodCommit && !q.Shared
	b.router.startAttempt(now, carrier.txn)
}

// tick handles the timer of a member before its deadline.
func (b *bundler) tick(now time.Time, c *Call) {
	r, m := b.router, &c.txn.member
	switch next, isOverdue := m.seat.Tick(now); {
	case !isOverdue:
		r.timers.set(c, m.seat.WakeAt())
		b.send(now, next)
	case c.txn.method != methodCommit:
		carrier := m.carrier
		b.goAlone(now, c)
		b.memberLeft(now, carrier, false /* isInDoubt */)
	case c.mayHaveEffect():
		r.timers.set(c, earlier(now.Add(keepAliveEvery), c.Deadline))
	default:
		r.Cancel(now, m.carrier, ReasonDeadline)
	}
}

// goAlone starts the own transaction of a member, whose bundle has had no effect.
func (b *bundler) goAlone(now time.Time, c *Call) {
	c.txn.member.seat.Leave(now)
	c.txn.member.carrier = nil
	b.router.counters.Retries++
	b.router.startAttempt(now, c.txn)
}

// exit is called when any transaction has ended.
func (b *bundler) exit(now time.Time, c *Call, p *flotillav1.Response, f *Failure) {
	if c.txn.bundle != nil {
		b.endBundle(now, c, p, f)
		return
	}
	b.scheduler.Exit(now, &c.txn.member.seat, f == nil)
	b.memberLeft(now, c.txn.member.carrier, f != nil && f.Possible)
}

// memberLeft handles a bundle that has lost a member. A write that has definitely failed must not take effect, so its
// bundle is aborted. So is that of a locking read, because the others must not wait for its keys. carrier is nil if the
// member was not sent.
func (b *bundler) memberLeft(now time.Time, carrier *Call, isInDoubt bool) {
	if carrier == nil || carrier.state == stateDone || b.router.closing {
		return
	}
	t := carrier.txn
	if isInDoubt && t.bundle.doubted == nil {
		// The deciding group must keep its response for the member's caller, however the bundle ends.
		t.bundle.doubted = new(carrier.number)
		t.home().number.borrowed = true
		carrier.number.borrowed = true
	}
	if t.bundle.Len() == 0 || (t.method == methodCommit && !isInDoubt) {
		b.router.Cancel(now, carrier, ReasonCancelled)
	}
}

// hasMemberInDoubt reports whether a transaction is a bundle with the operations of a call that has ended.
func (t *transaction) hasMemberInDoubt() bool { return t.bundle != nil && t.bundle.doubted != nil }

// mustDissolve reports whether a transaction is a bundle that must not be repeated after an attempt has failed.
func (t *transaction) mustDissolve(cause Cause) bool {
	// The members of a shared bundle do not need its home if they take ordinary locks.
	return t.hasMemberInDoubt() || (t.bundle != nil && (flotillav1.Code(cause) == flotillav1.Code_MOVED || t.avoidsSharedHome))
}

// hasStrayMember reports whether a transaction is a bundle that takes locks, and whose groups have changed since its members
// joined. Some of them would depend on a group that they do not need.
func (t *transaction) hasStrayMember() bool {
	if t.bundle == nil || t.method != methodCommit {
		return false
	}
	groups := make([]raft.GroupID, len(t.parties))
	for i, p := range t.parties {
		groups[i] = p.group
	}
	return !t.bundle.HasGroups(groups)
}

// endBundle gives each member its results, or lets it go on without the bundle.
func (b *bundler) endBundle(now time.Time, carrier *Call, p *flotillav1.Response, f *Failure) {
	r, state := b.router, carrier.txn.bundle
	if state.doubted != nil {
		state.doubted.abandon()
	}
	hasLostMember := carrier.txn.method == methodCommit && f != nil && f.Reason == ReasonCancelled && state.Len() < state.size
	// The members that use these keys go alone, because they may have failed only through each other.
	failedKeys := carrier.failedKeys(p)
	servedCount := 0
	var remaining []*bundle.Seat[*Call]
	for _, c := range state.Disband() {
		switch results := carrier.txn.resultsOfMember(c, p); {
		case results != nil:
			servedCount++
			b.answer(now, c, results, p)
		case f != nil && f.Possible:
			failure := *f
			failure.Write = c.writeID()
			r.finish(now, c, nil, &failure)
		case r.closing: // CancelAll ends the member.
		case !now.Before(c.Deadline):
			r.finish(now, c, nil, r.failure(c, ReasonDeadline))
		case hasLostMember, failedKeys != nil && !c.usesOneOf(failedKeys):
			// Each remainder is smaller than the last, so callers that keep giving up cannot starve the others.
			c.leaveCarrier(f)
			remaining = append(remaining, &c.txn.member.seat)
		default:
			b.restart(now, c, f)
		}
	}
	if failedKeys != nil {
		// Count the remaining members as served, so that the scheduler does not stop bundling.
		servedCount = len(remaining)
	}
	b.send(now, state.Remainder(remaining))
	b.send(now, state.End(now, servedCount))
}

// leaveCarrier records what a member must remember of a bundle that has had no effect.
func (c *Call) leaveCarrier(f *Failure) {
	c.txn.member.carrier = nil
	switch {
	case f == nil && c.kind == kindRead:
		c.txn.reads.repeats++
	case f == nil:
	case f.Reason == ReasonDeadline || f.Reason == ReasonCancelled:
		// If the call times out soon, its error still names the cause.
		c.history.lastCause, c.history.detail = f.Last, f.detail()
	}
}

// restart continues a member whose bundle has had no effect. After a refusal it goes alone, to get its own error. A write
// whose bundle has met a move joins the next one, because on a hot key the members would time out one by one.
func (b *bundler) restart(now time.Time, c *Call, f *Failure) {
	m := &c.txn.member
	m.dissolvedCount++
	c.leaveCarrier(f)
	mayRejoin := c.kind == kindWrite && f != nil && f.Reason == ReasonCancelled && m.dissolvedCount < bundlesMax
	if !mayRejoin || !b.addAgain(now, c) {
		b.goAlone(now, c)
	}
}

// addAfterConflict offers a write again whose first attempt has met a lock. Its key may have become hot meanwhile.
func (b *bundler) addAfterConflict(now time.Time, c *Call) bool {
	return c.kind == kindWrite && c.txn.bundle == nil && c.txn.member.dissolvedCount == 0 && b.addAgain(now, c)
}

// addAgain is like add, for a call that the scheduler may count already.
func (b *bundler) addAgain(now time.Time, c *Call) bool {
	c.txn.member.carrier = nil
	b.scheduler.Exit(now, &c.txn.member.seat, false /* hasSucceeded */)
	return b.add(now, c)
}

// resultsOfMember returns a member's share of the response to a bundle. It returns nil if there is none, or if a key has
// changed in one of the member's shards while the bundle was read.
func (t *transaction) resultsOfMember(c *Call, p *flotillav1.Response) []*flotillav1.Result {
	if !p.GetCompared() || p.GetUndone() || slices.ContainsFunc(t.reads.changedShards, c.usesShard) {
		return nil
	}
	first := c.txn.member.firstOp
	return p.Results[first : first+len(c.Request.GetOps())]
}

func (b *bundler) answer(now time.Time, c *Call, results []*flotillav1.Result, p *flotillav1.Response) {
	if bytes := valueBytes(results); c.exceedsReplyLimit(bytes) {
		b.router.endWithNeedBytes(now, c, bytes)
		return
	}
	// The copy keeps the caller from holding on to the results of the others.
	b.router.finish(now, c, &flotillav1.Response{Compared: true, Results: slices.Clone(results), Group: p.Group, Replayed: p.Replayed}, nil)
}

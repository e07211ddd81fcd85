package routing

import (
	"math"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/localread"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
)

// attempt is one try to get the response to a call from one node. The router chooses a member of the shard's Raft group,
// waits for a link (the connection to that node) if necessary, and passes the request to its driver, which does the I/O.
type attempt struct {
	// id matches the response to the request. It is 0 until the first request has been sent.
	id uint64
	// group is the group that is believed to serve the shard.
	group  raft.GroupID
	link   *link
	sentAt time.Time
	// local is true if the attempt is a local read, which a nearby replica answers instead of the leader.
	local bool
	// read and replica describe a local read and its target.
	read    localread.Read
	replica *localread.Replica
	// selfLeads is true if the read would be local, except that the router's own node is the leader.
	selfLeads bool
	// stalenessMs is not 0 if the attempt fetches possibly stale values, which a multi-shard read validates later.
	stalenessMs uint32
	// countedIn is the group whose load includes this attempt, or nil.
	countedIn *groupRoute
}

func (a *attempt) isStaleFetch() bool { return a.stalenessMs > 0 }

// message holds the request of one attempt and its session, so that they need only one allocation.
type message struct {
	request flotillav1.Request
	session flotillav1.Session
}

// send starts an attempt at the group that is believed to serve the call's shard. A pinned call is a step of a transaction
// that must reach one particular group, so it fails with MOVED if the shard has left that group.
func (r *Router) send(now time.Time, c *Call) {
	c.attempt.group = r.groupOf(c)
	if c.isPinned() && c.attempt.group != c.party.group {
		r.handleFailure(now, c, Cause(flotillav1.Code_MOVED), detail{})
		return
	}
	var target Target
	if g := r.routes.group(c.attempt.group); len(c.viewNodes()) > 0 {
		target = SnapshotsOf(r).chooseViewNode(c)
	} else if g != nil && len(g.members) > 0 {
		target = r.choose(now, c, g)
	} else if c.Request.GetSnapshot().GetView() != 0 { // The opening starts again with a newer map.
		c.history.detail = detail{message: "no group serves a shard of the view", kind: refusals.ViewLost}
		r.finish(now, c, nil, r.failure(c, ReasonInvalid))
		return
	} else {
		r.routes.dropHint(c.shard)
	}
	if target.Addr == "" {
		r.handleFailure(now, c, CauseNobody, detail{})
		return
	}
	l := r.link(target)
	c.attempt.link = l
	switch {
	case l.state == linkUp:
		r.emit(now, c, l)
	case l.state == linkIdle && now.Before(l.retryAt):
		r.handleFailure(now, c, l.cause, detail{message: l.message})
	default:
		r.awaitLink(now, c, l)
	}
}

// choose returns the member that gets the next attempt.
func (r *Router) choose(now time.Time, c *Call, g *groupRoute) (target Target) {
	c.attempt.selfLeads = false
	c.attempt.stalenessMs = g.fetchStalenessMs(now, c)
	target, c.attempt.local = r.localTarget(now, c, g)
	switch {
	case c.attempt.local:
		return target
	case c.allowsAnyReplica() && (r.options.PreferNode != 0 || len(g.local.zoneMembers) == 0):
		return r.preferConnected(now, g, g.reader(r.options.PreferNode, r.usable(now)))
	}
	return g.leaderOrCandidate(r.usable(now))
}

// preferConnected returns the member that was picked for a read, unless its connection was lost and another
// member is connected. The picked member is then connected in the background. The read does not wait for
// that, because a node that is just starting may accept a connection long before it serves.
func (r *Router) preferConnected(now time.Time, g *groupRoute, picked Target) Target {
	pickedLink := r.link(picked)
	if pickedLink.state == linkUp || pickedLink.delay == 0 {
		return picked
	}
	index := slices.Index(g.members, picked)
	for i := range g.members {
		m := g.members[(index+1+i)%len(g.members)]
		if other := r.links[m.Addr]; other != nil && other.isOpen() {
			if !now.Before(pickedLink.retryAt) {
				r.connect(pickedLink)
			}
			return m
		}
	}
	return picked
}

// awaitLink makes a call wait for a connection.
func (r *Router) awaitLink(now time.Time, c *Call, l *link) {
	c.state = stateLinking
	r.timers.set(c, c.Deadline)
	l.waitingCalls = append(l.waitingCalls, c)
	r.failover.expect(now, l)
	r.connect(l)
}

// connect asks the driver for a connection, unless one exists or is being made.
func (r *Router) connect(l *link) {
	if l.state == linkIdle {
		r.retarget(l)
		l.state = linkConnecting
		r.out.Connect = append(r.out.Connect, l.target)
	}
}

// emit hands a call to a connection. From now on a write may have an effect.
func (r *Router) emit(now time.Time, c *Call, l *link) {
	r.lastID++
	c.attempt.id = r.lastID
	c.attempt.sentAt = now
	c.history.attempts++
	r.counters.countRequest(c)
	c.state = stateInFlight
	r.track(c)
	r.failover.expect(now, l)
	attemptEnd := now.Add(r.attemptTimeout(c))
	attemptEnd = attemptEnd.Add(-c.history.localReadTime)
	c.history.localReadTime = 0
	switch {
	case c.attempt.local:
		attemptEnd = now.Add(c.attempt.read.TimeLimit(c.Deadline.Sub(now)))
	case c.mayTakeLong():
		attemptEnd = c.Deadline
	}
	if attemptEnd.After(c.Deadline) {
		attemptEnd = c.Deadline
	}
	wakeAt := attemptEnd
	if c.mayTakeLong() {
		wakeAt = earlier(now.Add(c.probePause()), attemptEnd)
	}
	r.timers.set(c, wakeAt)
	r.watchOwner(now, c)
	request := c.message(attemptEnd.Sub(now), r.moment)
	if !c.attempt.local {
		request.PatienceMs = uint32(min(max(c.Deadline.Sub(now).Milliseconds(), 0), math.MaxUint32))
	}
	r.out.Sends = append(r.out.Sends, Send{To: l.target, Request: request, Urgent: c.isUrgent()})
}

// message builds the request of the current attempt. It shares the operations of Request, which are immutable. The
// parameter moment is the latest hybrid logical clock value that the router has seen.
func (c *Call) message(timeout time.Duration, moment int64) *flotillav1.Request {
	c.skipDropped()
	// An earlier message cannot be reused, because a connection may still hold it.
	m := new(message)
	q := c.Request
	request := &m.request
	request.Id = c.attempt.id
	request.TimeoutMs = uint32(max(timeout.Milliseconds(), 1))
	request.Shard = uint64(c.shard)
	request.Group = uint64(c.attempt.group)
	request.Consistency = q.GetConsistency()
	request.StalenessMs = q.GetStalenessMs()
	if c.attempt.isStaleFetch() {
		request.Consistency = flotillav1.Consistency_STALE
		request.StalenessMs = c.attempt.stalenessMs
	}
	request.Follower = q.GetFollower()
	isLinearizableNearby := c.attempt.local && !c.allowsAnyReplica()
	request.Nearby = isLinearizableNearby || c.attempt.selfLeads
	request.Compares = q.GetCompares()
	request.Ops = q.GetOps()
	request.Otherwise = q.GetOtherwise()
	request.Outcome = q.GetOutcome()
	request.GraceMs = q.GetGraceMs()
	request.TakesWaitChecks = hasRedisCommands(q)
	request.Spread = q.GetSpread()
	request.Divisible = q.GetDivisible()
	request.Further = q.GetFurther()
	request.Frame = q.GetFrame()
	request.Owner = q.GetOwner()
	request.CommandOwners = q.GetCommandOwners()
	request.ReplyBytes = c.replyLimit()
	request.Txn = q.GetTxn()
	request.Snapshot = q.GetSnapshot()
	request.Times = q.GetTimes()
	request.Moment = max(q.GetMoment(), moment)
	if c.numbered {
		c.number.fill(&m.session)
		request.Session = &m.session
	} else if c.KeepsSession {
		request.Session = q.GetSession()
	}
	return request
}

// weight returns how much an attempt adds to its group's load: the number of commands for a frame, and otherwise 1.
func (c *Call) weight() int { return max(c.framing.commands, 1) }

// track adds an attempt to those in flight, and to its group's load.
func (r *Router) track(c *Call) {
	r.inFlight[c.attempt.id] = c
	c.attempt.countedIn = r.routes.group(c.attempt.group)
	if c.attempt.countedIn != nil {
		c.attempt.countedIn.local.count(c.kind, c.weight())
	}
}

// untrack undoes track. It does nothing if the call has no attempt in flight.
func (r *Router) untrack(c *Call) {
	delete(r.inFlight, c.attempt.id)
	if c.attempt.countedIn != nil {
		c.attempt.countedIn.local.count(c.kind, -c.weight())
		c.attempt.countedIn = nil
	}
}

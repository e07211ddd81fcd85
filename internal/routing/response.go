package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Response handles a node's response: it ends the call or retries it, and updates the routes with what the response says
// about leaders and moved shards. It ignores a response to an attempt that has ended.
func (r *Router) Response(now time.Time, p *flotillav1.Response) {
	if check := p.GetWaitCheck(); check != nil {
		r.confirmWait(now, check)
		return
	}
	r.Learn(p.GetMoment())
	c := r.inFlight[p.GetId()]
	if c == nil {
		r.failover.learnFromQuestion(now, p)
		return
	}
	r.noteTransfer(now, c, p)
	SnapshotsOf(r).learnPosition(c, p)
	c.attempt.link.delay = 0
	if c.needsNewNumber(p) {
		r.finish(now, c, p, nil)
		return
	}
	if exceedsReplyLimit := p.GetNeedBytes() > 0 && c.replyLimit() > 0; exceedsReplyLimit {
		r.learnFromSuccess(now, c, p)
		r.endWithNeedBytes(now, c, int(p.GetNeedBytes()))
		return
	}
	if cause := c.interpret(p); ruleFor(cause).next != actionDeliver {
		r.handleRefusal(now, c, p, cause)
		return
	}
	r.learnFromSuccess(now, c, p)
	r.finish(now, c, p, nil)
}

// interpret returns the cause from which ruleFor decides what follows a response: its code, unless a flag is more specific.
// If the response proves that no attempt of the call can take effect, interpret records that in the call. That is so if the
// group has closed the write's sequence number, and so refuses any request with it.
func (c *Call) interpret(p *flotillav1.Response) Cause {
	switch {
	case p.GetUndone():
		// The number is closed, so no attempt can take effect. The caller gets the failures in a response.
		c.history.mayHaveEffect = false
		return Cause(flotillav1.Code_OK)
	case p.GetNoSpace():
		return CauseNoSpace
	case p.GetLocked():
		c.noteOffer(p)
		return CauseLocked
	case p.GetLeaderOnly() && c.attempt.local:
		return causeLeaderOnly
	case (c.Request.GetSpread() || c.Request.GetDivisible() || c.isFrame()) && p.GetCode() == flotillav1.Code_INVALID && p.GetReplayed():
		// The group has closed the number, so no attempt can take effect.
		c.history.mayHaveEffect = false
	case c.party != nil && p.GetVerdict() == flotillav1.Txn_ABORTED:
		// The transaction was aborted, so earlier attempts had no effect either.
		c.history.mayHaveEffect = false
		if p.GetCode() == flotillav1.Code_OK {
			return CauseClosed
		}
	}
	return Cause(p.GetCode())
}

// handleRefusal retries or fails a call whose attempt a node has refused.
func (r *Router) handleRefusal(now time.Time, c *Call, p *flotillav1.Response, cause Cause) {
	r.counters.countRefusal(cause)
	r.learnFromRefusal(now, c, p)
	kind := refusals.OfResponse(p.GetRefusal(), p.GetMessage())
	if c.needsLongerAttempt(now, r.attemptTimeout(c), cause, kind) {
		c.history.timeouts++
	}
	r.handleFailure(now, c, cause, detail{p.GetMessage(), kind, p.GetRefusal().GetQuarantined()})
}

// learnFromSuccess records what a served attempt says: that its shard has moved on, that a nearby replica works, or who
// leads the group. It also sets p.Group to the group that has served it.
func (r *Router) learnFromSuccess(now time.Time, c *Call, p *flotillav1.Response) {
	attempt := &c.attempt
	if newOwner := raft.GroupID(p.GetGroup()); newOwner != 0 && r.routes.recordMove(c.shard, attempt.group, newOwner) {
		r.refresh()
	}
	r.noteServed(now, c)
	p.Group = uint64(attempt.group)
	switch g := r.routes.group(attempt.group); {
	case g == nil:
	case attempt.local:
		attempt.replica.Record(now, attempt.read, flotillav1.Code_OK, false)
	case !c.allowsAnyReplica() && !attempt.selfLeads && !attempt.isStaleFetch():
		// Only the leader can have sent this response.
		g.recordLeaderAnswer(attempt.link.target)
		g.answeredAt = now
		if c.kind == kindWrite {
			g.local.stale.writtenAt = now
		}
	}
}

// learnFromRefusal records what a refusal says: the leader, the owner, or the group's time.
func (r *Router) learnFromRefusal(now time.Time, c *Call, p *flotillav1.Response) {
	r.warnRivals(c)
	if g := r.routes.group(c.attempt.group); g != nil && p.GetLocked() && c.isPrepare() && len(c.Request.Txn.Parts) > 0 {
		g.lockedAt = now
	}
	switch ruleFor(Cause(p.GetCode())).next {
	case actionFollowLeader:
		if g := r.routes.group(c.attempt.group); g != nil {
			namedLeader := r.routes.node(raft.NodeID(p.GetLeaderNode()), p.GetLeaderAddr())
			if !r.isReachable(c, namedLeader.Addr) {
				namedLeader = Target{}
			}
			g.recordNotLeader(c.attempt.link.target, namedLeader)
		}
		c.history.needsLeader = hasRedisCommands(c.Request) && p.GetLeaderNode() != 0
	case actionRehome:
		if parts := p.GetParts(); len(parts) > 0 && parts[0].GetShard() < uint64(len(r.routes.owners)) {
			if c.numbered {
				c.number.finish()
			}
			c.numbered = false
			c.history.mayHaveEffect = false
			c.shard = shardmap.ShardID(parts[0].GetShard())
			if key := firstKey(c.Request); key != nil {
				r.homes.redirects.Note(key, c.shard, now)
			}
		}
	case actionFollowMove:
		if shard, ok := movedShard(c, p); ok {
			r.routes.recordMove(shard, c.attempt.group, raft.GroupID(p.GetGroup()))
		}
	case actionRenumber:
		if c.numbered {
			r.sessions.handleRefusal(now, c.attempt.group, c.number.session, p.GetClockMs())
		}
	}
}

// isReachable is false for a node whose connection failed and has not been made again. The router checks that before it
// follows a redirect, because a follower names a dead leader until it notices the failure.
func (r *Router) isReachable(c *Call, addr string) bool {
	l := r.links[addr]
	return l == nil || l == c.attempt.link || l.state != linkIdle || l.delay == 0
}

package routing

import (
	"cmp"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/localread"
	"github.com/flotilla-kv/flotilla/raft"
)

// A local read is a linearizable read that a nearby replica answers instead of the leader. This file picks that replica,
// and pauses its use as package localread decides. There are two candidates:
//
//   - The member on the router's own node. It also takes stale fetches; see stalefetch.go.
//   - A member in Options.PreferZone, if the leader is in another zone. Then no value crosses zones. A follower read or a
//     stale read goes there even if the leader is in the zone too. A member that is not connected or is silent is skipped.
//
// If the member refuses, fails or times out, the read goes to the leader at once.

const localReadsDefault = 16

// localReads holds the state that decides whether a group's reads are local.
type localReads struct {
	// reads and writes count the calls in flight to any member of the group.
	reads  int
	writes int
	// zoneMembers lists the members in Options.PreferZone.
	zoneMembers []Target
	// replicas has an entry for the address of each member.
	replicas map[string]*localread.Replica
	stale    staleFetches
}

func (l *localReads) count(k kind, delta int) {
	if k == kindRead {
		l.reads += delta
	} else {
		l.writes += delta
	}
}

// setMembers records which members are in the zone, and forgets the pauses of former members.
func (l *localReads) setMembers(members []Target, inZone func(Target) bool) {
	l.zoneMembers = nil
	replicas := make(map[string]*localread.Replica, len(members))
	for _, m := range members {
		replicas[m.Addr] = cmp.Or(l.replicas[m.Addr], new(localread.Replica))
		if inZone(m) {
			l.zoneMembers = append(l.zoneMembers, m)
		}
	}
	l.replicas = replicas
}

func hasAddr(members []Target, addr string) bool {
	return slices.ContainsFunc(members, func(m Target) bool { return m.Addr == addr })
}

// admit reports whether a member may receive an attempt as a local read.
func (l *localReads) admit(now time.Time, a *attempt, m Target) bool {
	a.replica = l.replicas[m.Addr]
	return a.replica.Admit(now, &a.read)
}

// localTarget returns the member that should answer a call as a local read, if there is one.
func (r *Router) localTarget(now time.Time, c *Call, g *groupRoute) (Target, bool) {
	isStep := c.Request.GetSnapshot().GetStep() != flotillav1.Snapshot_READ
	if c.kind != kindRead || c.history.notLocal || c.history.needsLeader || isStep {
		return Target{}, false
	}
	if c.allowsAnyReplica() {
		if r.options.PreferNode != 0 || len(g.local.zoneMembers) == 0 {
			return Target{}, false
		}
		g.readerIndex++
		return r.pickInZone(now, c, g, g.readerIndex)
	}
	if c.Request.GetConsistency() != flotillav1.Consistency_LINEARIZABLE || g.leader.Addr == "" {
		return Target{}, false
	}
	c.attempt.read = localread.Read{
		IsSmall:       c.isSmallCall(),
		IsAmongMany:   g.local.reads+c.weight() >= r.options.LocalReads,
		IsBehindWrite: g.local.writes > 0,
		IsLeaderFar:   len(g.local.zoneMembers) > 0 && !hasAddr(g.local.zoneMembers, g.leader.Addr),
	}
	if r.options.Self != nil && (c.attempt.read.StaysOnNode() || c.attempt.isStaleFetch()) {
		self := r.options.Self()
		if self == 0 || self == g.leader.Node {
			c.attempt.selfLeads = self != 0
			return Target{}, false
		}
		if m, ok := g.memberOn(self, r.usable(now)); ok && g.local.admit(now, &c.attempt, m) {
			return m, true
		}
	}
	if !c.attempt.read.IsLeaderFar {
		return Target{}, false
	}
	// Always start at the same member, so that the reads share its read index requests.
	return r.pickInZone(now, c, g, r.zoneStartIndex)
}

// isSmallCall reports whether a call fits a frame (one request with the small calls of many callers), or is a frame of such
// calls. A frame that the caller has encoded itself does not count: the Redis port submits one only under load, or if the
// node's replica cannot answer it.
func (c *Call) isSmallCall() bool {
	if c.isFrame() {
		return !slices.ContainsFunc(c.frameState.parts, (*Call).isPreframed)
	}
	return c.framing.batcher != nil
}

// pickInZone returns a member in the zone that can answer now. It tries them in order, beginning at startIndex.
func (r *Router) pickInZone(now time.Time, c *Call, g *groupRoute, startIndex int) (Target, bool) {
	for i := range g.local.zoneMembers {
		m := g.local.zoneMembers[(startIndex+i)%len(g.local.zoneMembers)]
		switch l := r.link(m); {
		case l.state == linkIdle && !now.Before(l.retryAt):
			// This read does not wait for the connection, but later ones can use it.
			r.connect(l)
		case l.isOpen() && !l.localReadTimedOut && !l.silence.isBypassed && g.local.admit(now, &c.attempt, m):
			return m, true
		}
	}
	return Target{}, false
}

// memberOn is the group's member on a node.
func (g *groupRoute) memberOn(node raft.NodeID, usable func(addr string) bool) (Target, bool) {
	for _, m := range g.members {
		if m.Node == node && usable(m.Addr) {
			return m, true
		}
	}
	return Target{}, false
}

// localFailed sends a local read that has failed to the leader. It returns false if the attempt was
// not local, or if the leader would fail in the same way. It also repeats a stale fetch that was refused for good,
// because the refusal may rest on an old state.
func (r *Router) localFailed(now time.Time, c *Call, cause Cause) bool {
	a := &c.attempt
	if a.isStaleFetch() && ruleFor(cause).next == actionGiveUp {
		r.routes.pauseStaleFetches(c.party)
		a.local = false
		a.stalenessMs = 0
		c.history.notLocal = true
		r.send(now, c)
		return true
	}
	if !a.local {
		return false
	}
	code := flotillav1.Code(cause)
	a.replica.Record(now, a.read, code, cause == causeLeaderOnly)
	a.local = false
	if code == flotillav1.Code_MOVED || code == flotillav1.Code_INVALID {
		return false
	}
	a.link.localReadTimedOut = a.link.localReadTimedOut || cause == CauseSilent
	c.history.notLocal = true
	// The replica may have been waiting for a dead leader. Deduct that time from the next attempt, so that a failover
	// does not take longer. A router on a node need not do this, because nodes close their connections to silent peers.
	if r.options.Self == nil {
		c.history.localReadTime = min(now.Sub(a.sentAt), r.options.AttemptTimeout/2)
	}
	r.send(now, c)
	return true
}

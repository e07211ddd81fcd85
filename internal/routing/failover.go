package routing

import (
	"cmp"
	"maps"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file moves calls from a dead node to the new leader before their attempts time out. A machine that loses power closes
// no connection, but its groups soon elect new leaders. So while calls wait for a silent node (one that has not even
// answered a probe), the router asks the other members of their groups who leads. If another node does, the calls go there
// at once, with the same sequence numbers. Otherwise they keep waiting: the leader may only be slow, or a connection through
// a third node may be on its way.
//
// Shorter timeouts would repeat requests at nodes that are only slow. The price is that a router with calls in progress
// wakes up about ten times a second.

const (
	// questionPauseMin is the shortest time between two questions about one group. A call that is refused for lack of a
	// leader is repeated as often, so a lost machine causes no more requests than a killed process.
	questionPauseMin = failureWaitMax
	// checkPauseMin is the shortest time between two runs of checkWaitingCalls, which looks at all attempts.
	checkPauseMin = 10 * time.Millisecond
)

// failover takes the calls of a router from silent nodes to new leaders.
type failover struct {
	router *Router
	// checkAt is when checkWaitingCalls has to run next, or zero if it has found no call. checkedAt is when it last ran.
	checkAt, checkedAt time.Time
	// questions maps request IDs to the questions that have no response yet.
	questions map[uint64]question
}

// question is a request to a member to name its group's leader.
type question struct {
	group  raft.GroupID
	member Target
	sentAt time.Time
}

// checkBy makes checkWaitingCalls run at the given time, or earlier.
func (f *failover) checkBy(at time.Time) {
	if soonest := f.checkedAt.Add(checkPauseMin); at.Before(soonest) {
		at = soonest
	}
	if f.checkAt.IsZero() || at.Before(f.checkAt) {
		f.checkAt = at
	}
}

// expect records that a call has begun to wait for a link.
func (f *failover) expect(now time.Time, l *link) {
	l.silence.begin(now)
	if f.checkAt.IsZero() {
		f.checkAt = now.Add(patienceMin)
	}
}

// checkWaitingCalls looks after silent nodes, and the calls that wait for them. It does nothing before failover.checkAt.
func (f *failover) checkWaitingCalls(now time.Time) {
	if f.checkAt.IsZero() || now.Before(f.checkAt) {
		return
	}
	f.checkAt, f.checkedAt = time.Time{}, now
	maps.DeleteFunc(f.questions, func(_ uint64, q question) bool { return now.Sub(q.sentAt) > f.router.options.AttemptTimeout })
	overdue := f.overdueCalls(now)
	f.router.checkAbandonedLinks(now, overdue)
	for _, c := range overdue {
		// An earlier turn of this loop may have ended the call, because one step of a transaction can end the others.
		if c.waitsForNode() {
			f.checkOverdueCall(now, c)
		}
	}
}

func (c *Call) waitsForNode() bool { return c.state == stateInFlight || c.state == stateLinking }

// overdueCalls returns the calls whose nodes have sent nothing for longer than their recent response times allow, in the
// order in which the calls were sent. It schedules the next check.
func (f *failover) overdueCalls(now time.Time) (overdue []*Call) {
	for _, c := range f.router.timers.heap {
		if !c.waitsForNode() {
			continue
		}
		l := c.attempt.link
		// The node's last message has ended a silence, but has not answered this call.
		l.silence.begin(l.receivedAt)
		next := now.Add(patienceMin)
		if overdueAt := l.silence.overdueAt(); now.Before(overdueAt) {
			next = earlier(next, overdueAt)
		} else {
			overdue = append(overdue, c)
		}
		f.checkBy(next)
	}
	slices.SortStableFunc(overdue, func(a, b *Call) int { return cmp.Compare(a.attempt.id, b.attempt.id) })
	return overdue
}

// checkOverdueCall takes the next step for a call. A node that sends nothing is first overdue (it gets a probe), then silent
// (other members are asked who leads, and the call goes there), and then lost (even calls that need no leader leave).
func (f *failover) checkOverdueCall(now time.Time, c *Call) {
	l := c.attempt.link
	if l.silence.suspect(now) && l.state == linkUp {
		f.sendProbe(l)
	}
	switch g := f.router.routes.group(c.attempt.group); {
	case g == nil:
	case now.Before(l.silence.silentAt()):
		f.checkBy(l.silence.silentAt())
	case !f.mayRespond(now, g.leader):
		f.askForLeader(now, c, g)
	case now.Before(c.staysUntil()):
		f.checkBy(c.staysUntil())
	default:
		f.bypass(now, c)
	}
}

// staysUntil returns the time until which an attempt stays at a silent node even if another one leads, or zero.
func (c *Call) staysUntil() time.Time {
	lostAt := c.attempt.link.silence.lostAt()
	switch {
	case c.state == stateLinking:
	case mayPublish(c.Request):
		// Only the node that has run a command sends its messages, and the caller's next ones must not overtake them.
		return slices.MaxFunc([]time.Time{lostAt, c.attempt.sentAt.Add(lostAfter)}, time.Time.Compare)
	case c.attempt.local || c.allowsAnyReplica():
		// The node need not lead, so another leader is no sign that it has failed.
		return lostAt
	}
	return time.Time{}
}

// mayPublish reports whether a request may publish messages. A frame cannot.
func mayPublish(q *flotillav1.Request) bool {
	return slices.ContainsFunc(q.GetOps(), func(op *flotillav1.Op) bool {
		args := op.GetRun().GetArgs()
		return len(args) > 0 && catalog.MayPublish(catalog.FindAtLeader(args), args)
	})
}

// mayRespond reports whether a node is known, and has kept nothing waiting for too long.
func (f *failover) mayRespond(now time.Time, node Target) bool {
	l := f.router.links[node.Addr]
	return node.Addr != "" && (l == nil || !l.silence.isOverdue(now))
}

// bypass ends an attempt at a silent node, and makes the next one at once.
func (f *failover) bypass(now time.Time, c *Call) {
	l := c.attempt.link
	l.silence.isBypassed = true
	cause := CauseSilent
	if c.state == stateLinking {
		cause = CauseUnsent
	}
	c.history.redirects = 0
	f.router.handleFailure(now, c, cause, detail{message: l.target.Addr})
}

// askForLeader sends a question about a call's group, if one is due. The members take turns, because one of them may be
// cut off too.
func (f *failover) askForLeader(now time.Time, c *Call, g *groupRoute) {
	if now.Before(g.questionAt) {
		f.checkBy(g.questionAt)
		return
	}
	silent := c.attempt.link
	// A first connection may be slow because the node is far or busy. Further handshakes would not help then.
	mayConnect := silent.state == linkUp || silent.delay > 0 || !now.Before(silent.silence.lostAt())
	for range g.members {
		g.questionIndex++
		member := g.members[g.questionIndex%len(g.members)]
		switch l := f.router.links[member.Addr]; {
		case !f.mayRespond(now, member):
		case l != nil && l.state == linkUp:
			g.questionAt = now.Add(max(questionPauseMin, silent.silence.patience()/2))
			f.sendQuestion(now, c, l)
			return
		case mayConnect && f.router.usable(now)(member.Addr):
			f.router.connect(f.router.link(member))
		}
	}
}

// sendProbe sends an empty request, which every node refuses immediately.
func (f *failover) sendProbe(l *link) {
	f.router.lastID++
	f.router.out.Sends = append(f.router.out.Sends, Send{To: l.target, Request: &flotillav1.Request{Id: f.router.lastID}})
}

func (f *failover) sendQuestion(now time.Time, c *Call, l *link) {
	f.router.lastID++
	q := wire.LeaderProbe(uint64(c.shard))
	q.Id = f.router.lastID
	q.Group = uint64(c.attempt.group)
	q.TimeoutMs = uint32(f.router.options.AttemptTimeout.Milliseconds())
	f.questions[q.Id] = question{group: c.attempt.group, member: l.target, sentAt: now}
	l.silence.begin(now)
	f.router.out.Sends = append(f.router.out.Sends, Send{To: l.target, Request: q})
}

// learnFromQuestion takes a response that belongs to no attempt. If it answers a question, it may replace a silent leader.
func (f *failover) learnFromQuestion(now time.Time, p *flotillav1.Response) {
	q, ok := f.questions[p.GetId()]
	if !ok {
		return
	}
	delete(f.questions, p.GetId())
	var leader Target
	switch p.GetCode() {
	case flotillav1.Code_OK, flotillav1.Code_MOVED: // Only a leader looks at the shard.
		leader = q.member
	case flotillav1.Code_NOT_LEADER:
		leader = f.router.routes.node(raft.NodeID(p.GetLeaderNode()), p.GetLeaderAddr())
	}
	g := f.router.routes.group(q.group)
	if g != nil && !f.mayRespond(now, g.leader) && f.mayRespond(now, leader) && f.router.usable(now)(leader.Addr) {
		g.setLeader(leader, false /* isConfirmed */)
		f.checkBy(now)
	}
}

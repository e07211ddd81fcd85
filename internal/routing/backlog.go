package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

// This file decides when an attempt whose timer has fired gets more time. On a slow link, a request or its response may
// still be queued behind others, and a retry would only lengthen the queue. So the timeout restarts with each late response
// to an earlier request, and with each sign of life (an empty message from the node). A failed node sends neither.
//
// The timeout of a large write restarts with any message from its node, such as the response to a probe. The write may
// still be on its way to the node or to the followers, and a live node answers it in the end.

func (c *Call) isLargeWrite() bool {
	return c.kind == kindWrite && max(c.Bytes, len(c.Request.GetFrame())) > frame.CommandBytesMax
}

// largeBytes is the size above which a client sends a single request over a second connection, which has its own queue.
const largeBytes = 64 << 10

// backlog describes a connection's most recent late response: when its request was sent, and when it arrived.
type backlog struct {
	sentAt, arrivedAt time.Time
}

// backlog returns the backlog of the connection that the current attempt uses.
func (c *Call) backlog() *backlog {
	if c.Bytes > largeBytes && len(c.Request.GetFrame()) == 0 {
		return &c.attempt.link.largeBacklog
	}
	return &c.attempt.link.smallBacklog
}

// attemptTimeout is how long a node may take to answer a call.
func (r *Router) attemptTimeout(c *Call) time.Duration {
	return r.options.AttemptTimeout<<min(c.history.timeouts, timeoutDoublingsMax) + limits.ExtraTime(c.loggedBytes())
}

// lateAfter returns the latency from which a response counts as late. It is also the tolerance for reordering: groups
// respond in any order, so a request may overtake one that was sent up to this much earlier.
func (r *Router) lateAfter() time.Duration { return r.options.AttemptTimeout / 4 }

// noteServed is called when a node has carried out the current attempt of a call. If the response is late, it becomes
// the connection's backlog.
func (r *Router) noteServed(now time.Time, c *Call) {
	if now.Sub(c.attempt.sentAt) >= r.lateAfter() {
		*c.backlog() = backlog{sentAt: c.attempt.sentAt, arrivedAt: now}
	}
}

// waitsInBacklog reports whether an attempt whose timer has fired gets more time. If so, it sets the timer again.
func (r *Router) waitsInBacklog(now time.Time, c *Call) bool {
	if c.state != stateInFlight || c.attempt.local || c.mayTakeLong() {
		return false
	}
	var progressAt time.Time
	if b := c.backlog(); b.sentAt.Sub(c.attempt.sentAt) < r.lateAfter() {
		progressAt = b.arrivedAt
	}
	// An urgent call ignores signs of life, because its next attempt bypasses the queue. A sign from a side connection
	// counts only while the first connection answers probes.
	if sign := earlier(c.attempt.link.signOfLife, c.attempt.link.receivedAt); sign.After(progressAt) && !c.Urgent {
		progressAt = sign
	}
	if c.isLargeWrite() && !c.Urgent && c.attempt.link.receivedAt.After(progressAt) {
		progressAt = c.attempt.link.receivedAt
	}
	end := earlier(progressAt.Add(r.attemptTimeout(c)), c.Deadline)
	if !progressAt.After(c.attempt.sentAt) || !now.Before(end) {
		return false
	}
	r.timers.set(c, end)
	return true
}

// signOfLifePeriod is the time between two signs of life.
const signOfLifePeriod = 500 * time.Millisecond

// SignOfLife records an empty message from a node. A node sends such messages while it delays requests.
func (r *Router) SignOfLife(now time.Time, addr string) {
	if l := r.links[addr]; l != nil {
		l.signOfLife = now
		l.silence.begin(now.Add(signOfLifePeriod)) // The node owes nothing before its next sign.
	}
}

// wasDelayed reports whether a node has sent a sign of life during the current attempt or an earlier one.
func (c *Call) wasDelayed() bool {
	if c.history.delayed {
		return true
	}
	return c.state == stateInFlight && c.attempt.link.signOfLife.After(c.attempt.sentAt)
}

// tooLateToRetry reports whether a large write that was refused has too little time left for another attempt. That
// attempt would probably be in flight at the deadline, which would turn a definite failure into an unknown outcome.
//
// The estimate for an attempt is the duration of the last one or the time to commit its bytes, whichever is longer. The
// commit time is capped at the time since the refusals began, so that a brief overload does not end a call that has a
// short timeout.
func (c *Call) tooLateToRetry(now time.Time) bool {
	wasRefused := c.kind == kindWrite && c.history.lastCause == Cause(flotillav1.Code_BUSY) && c.attempt.id != 0
	if !wasRefused || c.Bytes <= frame.CommandBytesMax {
		return false
	}
	commitTime := min(time.Second+limits.ExtraTime(c.Bytes), now.Sub(c.history.busySince))
	return max(now.Sub(c.attempt.sentAt), commitTime) > c.Deadline.Sub(now)
}

// lastAnswerLead is the longest time by which a node's answer that a request has timed out precedes the call's deadline.
const lastAnswerLead = 300 * time.Millisecond

// hasTimedOutInLog reports whether a leader has tried to commit a large write for all the time that it was given. A retry
// would queue behind that entry, and only load the links.
func (c *Call) hasTimedOutInLog(now time.Time) bool {
	hasTimedOut := c.history.lastCause == Cause(flotillav1.Code_UNKNOWN) && c.history.detail.kind == refusals.TimedOut
	return hasTimedOut && c.isLargeWrite() && c.Deadline.Sub(now) < lastAnswerLead
}

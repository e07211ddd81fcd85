package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
)

// On a slow link, a request may still be queued behind others when its attempt times out, and so may its response.
// Sending it again would only lengthen the queue. So the timeout starts again with each late response to an earlier
// request, and with each sign of life. A node that has failed sends neither, and is given up as quickly as ever.

// largeBytes is the size above which every client sends a request over a second connection, which has its own queue.
const largeBytes = 1 << 20

// backlog has the times of the last request on a connection whose response was late.
type backlog struct {
	sent, arrived time.Time
}

// backlog returns that of the connection which the current attempt uses.
func (c *Call) backlog() *backlog {
	if c.Bytes > largeBytes {
		return &c.attempt.link.largeBacklog
	}
	return &c.attempt.link.smallBacklog
}

// attemptTimeout is how long a node may take to answer a call.
func (r *Router) attemptTimeout(c *Call) time.Duration {
	return r.options.AttemptTimeout<<min(c.history.silences, silencesMax) + limits.ExtraTime(c.loggedBytes())
}

// lateAfter is the time after which a response is late. Groups answer in any order, so a request that was sent less
// than this after another one may be ahead of it.
func (r *Router) lateAfter() time.Duration { return r.options.AttemptTimeout / 4 }

// noteServed records that a node has carried out the current attempt of a call.
func (r *Router) noteServed(now time.Time, c *Call) {
	if now.Sub(c.attempt.sent) >= r.lateAfter() {
		*c.backlog() = backlog{sent: c.attempt.sent, arrived: now}
	}
}

// waitsInBacklog reports whether an attempt whose timer has fired gets more time. If so, it sets the timer again.
func (r *Router) waitsInBacklog(now time.Time, c *Call) bool {
	if c.state != stateInFlight || c.attempt.local || c.mayTakeLong() {
		return false
	}
	var progress time.Time
	if b := c.backlog(); b.sent.Sub(c.attempt.sent) < r.lateAfter() {
		progress = b.arrived
	}
	if sign := c.attempt.link.signOfLife; sign.After(progress) && !c.Urgent { // Its next attempt passes the queue.
		progress = sign
	}
	end := earlier(progress.Add(r.attemptTimeout(c)), c.Deadline)
	if !progress.After(c.attempt.sent) || !now.Before(end) {
		return false
	}
	r.timers.set(c, end)
	return true
}

// SignOfLife says that a node has sent an empty message. It does that while it makes requests wait.
func (r *Router) SignOfLife(now time.Time, addr string) {
	if l := r.links[addr]; l != nil {
		l.signOfLife = now
	}
}

// waitedInVain reports whether a large write that was refused has too little time left for another attempt. That would
// probably be under way at the deadline, and then the caller would not know that it had no effect.
//
// An attempt needs as long as the last one has waited, or else the time to commit its bytes. The latter counts only as
// far as the call has been refused, so that a short overload does not end a call with a short timeout.
func (c *Call) waitedInVain(now time.Time) bool {
	refused := c.kind == kindWrite && c.history.last == Cause(flotillav1.Code_BUSY) && c.attempt.id != 0
	if !refused || c.Bytes <= frame.CommandBytesMax {
		return false
	}
	commit := min(time.Second+limits.ExtraTime(c.Bytes), now.Sub(c.history.busySince))
	return max(now.Sub(c.attempt.sent), commit) > c.Deadline.Sub(now)
}

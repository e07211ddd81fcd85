package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Redis commands may run for a long time, so a missing response does not show that a node has failed. To tell a slow
// command from a dead machine, the router periodically probes the node with an empty request, which every node refuses
// immediately. If nothing arrives from the node, the call is retried at another one.

// probePauseMin is the initial interval between probes, and the timeout of each. With this value, a failed node is
// detected about as quickly as with Options.AttemptTimeout.
const probePauseMin = time.Second

// probePause returns the probe interval. It doubles with each attempt that timed out, because a busy machine may
// respond late.
func (c *Call) probePause() time.Duration {
	return probePauseMin << min(c.history.timeouts, timeoutDoublingsMax)
}

// mayTakeLong reports whether the current attempt may run up to and beyond the call's deadline.
func (c *Call) mayTakeLong() bool { return c.Request.GetGraceMs() > 0 && !c.attempt.local }

// startGrace begins the grace period of a call: if its deadline passes while a node runs its Redis commands, the
// deadline is extended by Request.GraceMs.
func (r *Router) startGrace(now time.Time, c *Call) {
	if c.Request.GetGraceMs() == 0 || c.state != stateInFlight || now.Before(c.Deadline) {
		return
	}
	if c.graceEnd.IsZero() {
		c.graceEnd = c.Deadline.Add(time.Duration(c.Request.GetGraceMs()) * time.Millisecond)
	}
	c.Deadline = c.graceEnd
}

// mayStillWork reports whether a long-running call should keep waiting for its node. It sends a probe if one is due.
func (r *Router) mayStillWork(now time.Time, c *Call) bool {
	if c.state != stateInFlight || !c.mayTakeLong() || !now.Before(c.Deadline) {
		return false
	}
	l := c.attempt.link
	if now.Sub(l.probedAt) >= c.probePause() {
		if l.receivedAt.Before(l.probedAt) {
			return false
		}
		l.probedAt = now
		r.failover.sendProbe(l)
	}
	r.timers.set(c, earlier(l.probedAt.Add(c.probePause()), c.Deadline))
	return true
}

// confirmWait tells a node that the router still waits for an attempt, if it does. The attempt's timeout then begins
// again.
func (r *Router) confirmWait(now time.Time, check *flotillav1.WaitCheck) {
	c := r.inFlight[check.GetRequestId()]
	if c == nil {
		return
	}
	if !c.mayTakeLong() {
		r.timers.set(c, earlier(now.Add(r.attemptTimeout(c)), c.Deadline))
	}
	r.lastID++
	confirmation := &flotillav1.Request{Id: r.lastID, WaitToken: check.GetToken()}
	r.out.Sends = append(r.out.Sends, Send{To: c.attempt.link.target, Request: confirmation, Urgent: true})
}

// takeoverTime is how long a call in its grace period may look for another node after an attempt has failed.
const takeoverTime = 5 * time.Second

// shortenGrace limits the rest of a call's grace period to takeoverTime, because its attempt has failed.
func (r *Router) shortenGrace(now time.Time, c *Call) {
	grace := time.Duration(c.Request.GetGraceMs()) * time.Millisecond
	if !c.graceEnd.IsZero() && now.Before(c.graceEnd.Add(probePauseMin-grace)) {
		// The attempt failed just after the original deadline. The node was not running the commands, and its refusal
		// was merely late. So the call gets no grace period.
		c.Deadline = now
		c.graceEnd = now
		return
	}
	if takeoverEnd := now.Add(takeoverTime); !c.graceEnd.IsZero() && takeoverEnd.Before(c.Deadline) {
		c.Deadline = takeoverEnd
	}
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

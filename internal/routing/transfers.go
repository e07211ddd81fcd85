package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A caller knows the size of its request, but not that of the response, which may take minutes on a slow link. So the
// deadline of a call with DeadlineMax is extended while a large transfer from its node makes progress. The extensions
// stop once the call has to back off.

// transferBytes is the size from which a response counts as a large transfer.
const transferBytes = 16 << 10

// Receiving records that a large transfer from a node is making progress.
func (r *Router) Receiving(now time.Time, addr string) {
	if l := r.links[addr]; l != nil {
		l.transferredAt = now
		r.transferredAt = now
	}
}

// noteTransfer calls Receiving if a complete response is large.
func (r *Router) noteTransfer(now time.Time, c *Call, p *flotillav1.Response) {
	if !c.DeadlineMax.IsZero() && p.SizeVT() >= transferBytes {
		r.Receiving(now, c.attempt.link.target.Addr)
	}
}

// extendDeadline postpones a deadline that expires during a large transfer, and resets the timer. It reports whether it
// did.
func (r *Router) extendDeadline(now time.Time, c *Call) bool {
	if now.Before(c.Deadline) || !now.Before(c.DeadlineMax) {
		return false
	}
	var progressAt time.Time
	switch c.state {
	case stateInFlight:
		progressAt = c.attempt.link.transferredAt
	case stateHeld, stateInFrame, stateInBundle, stateFilling, stateStepping:
		// The call waits for other calls, which have their own deadlines.
		progressAt = r.transferredAt
	}
	newDeadline := earlier(progressAt.Add(r.options.AttemptTimeout), c.DeadlineMax)
	if !now.Before(newDeadline) {
		return false
	}
	c.Deadline = newDeadline
	c.history.extended = true
	if c.state == stateStepping && c.txn.method == methodCommit {
		r.keepAlive(now, c.txn)
	} else {
		r.timers.set(c, newDeadline)
	}
	return true
}

// stopExtending makes an extended deadline final.
func (c *Call) stopExtending() {
	if c.history.extended {
		c.DeadlineMax = time.Time{}
	}
	if c.party != nil {
		c.party.txn.call.stopExtending()
	}
}

package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A caller knows the size of its request, but not that of the response, which may take minutes on a slow link. So a call
// with a DeadlineMax outlasts its Deadline while much data arrives from its node. That ends as soon as the call has to
// pause for another reason.

// transferBytes is the size of a response that counts as much data.
const transferBytes = 16 << 10

// Receiving says that much data is arriving from a node.
func (r *Router) Receiving(now time.Time, addr string) {
	if l := r.links[addr]; l != nil {
		l.transferred = now
		r.transferred = now
	}
}

// noteTransfer is Receiving for a complete response.
func (r *Router) noteTransfer(now time.Time, c *Call, p *flotillav1.Response) {
	if !c.DeadlineMax.IsZero() && p.SizeVT() >= transferBytes {
		r.Receiving(now, c.attempt.link.target.Addr)
	}
}

// extend moves the deadline of a call that has reached it during a transfer. If so, it sets the timer again.
func (r *Router) extend(now time.Time, c *Call) bool {
	if now.Before(c.Deadline) || !now.Before(c.DeadlineMax) {
		return false
	}
	var progress time.Time
	switch c.state {
	case stateInFlight:
		progress = c.attempt.link.transferred
	case stateHeld, stateCarried, stateFilling, stateStepping: // It waits for other calls, which have their own deadlines.
		progress = r.transferred
	}
	end := earlier(progress.Add(r.options.AttemptTimeout), c.DeadlineMax)
	if !now.Before(end) {
		return false
	}
	c.Deadline = end
	c.history.extended = true
	if c.state == stateStepping && c.txn.method == methodCommit {
		r.keepAlive(now, c.txn)
	} else {
		r.timers.set(c, end)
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

package routing

import (
	"slices"
	"time"
)

// A half-open connection, such as one whose cable was pulled, carries nothing and reports no error. A node answers before
// the timeout even if it cannot serve a request, so complete silence means that the connection no longer works. The router
// closes it, because a new one may still reach the node.

// silenceMax is how long a node may stay silent after a request has timed out, or after a probe.
const silenceMax = time.Second

// checkSilence runs when a call's timer fires. It closes the connection if another request has timed out at least
// silenceMax before, and nothing has arrived since.
func (r *Router) checkSilence(now time.Time, c *Call) {
	l := c.attempt.link
	switch {
	case c.state != stateInFlight || c.attempt.local || !l.isOpen() || l.receivedAt.After(c.attempt.sentAt):
	case l.silentSince.IsZero():
		l.silentSince = now
	case now.Sub(l.silentSince) >= silenceMax:
		r.disconnect(l)
	}
}

// checkAbandonedLinks closes the silent connections on which no call waits. Calls avoid such a node until it sends
// something, so none of them would time out there. The parameter overdue lists the calls that wait for overdue nodes.
func (r *Router) checkAbandonedLinks(now time.Time, overdue []*Call) {
	var silentAddrs []string
	for addr, l := range r.links {
		if l.isOpen() && l.silence.isOverdue(now) && now.Sub(l.silence.since) >= r.options.AttemptTimeout {
			silentAddrs = append(silentAddrs, addr)
		}
	}
	slices.Sort(silentAddrs)
	for _, addr := range silentAddrs {
		switch l := r.links[addr]; {
		case slices.ContainsFunc(overdue, func(c *Call) bool { return c.attempt.link == l }):
			// The call's own timeout decides. It may be longer than Options.AttemptTimeout.
		case l.silence.suspect(now):
			r.failover.sendProbe(l)
		case now.Sub(l.silence.suspectedAt) >= silenceMax:
			r.disconnect(l)
		}
	}
}

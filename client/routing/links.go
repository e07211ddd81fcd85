package routing

import (
	"errors"
	"slices"
	"time"
)

// Wait before connecting again to a node that could not be reached.
const (
	reconnectMin = 20 * time.Millisecond
	reconnectMax = 500 * time.Millisecond
)

// link is the state of the connection to one node. While it is down, calls go to other
// nodes or wait for their timer.
type link struct {
	target  Target
	state   linkState
	waiting []*Call // for the connection to be made

	delay   time.Duration // before the next attempt to connect; 0: the last one did not fail
	retryAt time.Time     // no attempt to connect before this
	cause   Cause         // why calls fail until retryAt
	message string        // that goes with cause

	received time.Time // when anything last arrived
	silence  time.Time // when a request timed out, if nothing has arrived since
	probed   time.Time // when the last probe was sent; see grace.go
	missed   bool      // a local read has timed out, and nothing has arrived since
	ending   bool      // the router has asked for a disconnect

	// smallBacklog and largeBacklog say whether the two connections to the node still work off a queue.
	smallBacklog, largeBacklog backlog
	// signOfLife is when the node last said that it makes requests wait.
	signOfLife time.Time
	// transferred is when much data last arrived.
	transferred time.Time
}

type linkState uint8

const (
	linkIdle linkState = iota
	linkConnecting
	linkUp
)

// link returns the link to a target, and makes it if there is none.
func (r *Router) link(to Target) *link {
	l := r.links[to.Addr]
	if l == nil {
		l = &link{target: to}
		r.links[to.Addr] = l
	}
	return l
}

// retarget chooses the node that the next connection must lead to, because an address can pass to another node. While
// the map has several nodes at the address, they take turns after each failure.
func (r *Router) retarget(l *link) {
	nodes := r.routes.nodesAt(l.target.Addr)
	if i := slices.Index(nodes, l.target.Node); len(nodes) > 0 && (i < 0 || l.delay > 0) {
		l.target.Node = nodes[(i+1)%len(nodes)]
	}
}

// endIfDisplaced ends a connection whose address has passed to another node. A tunnel would still lead to the old one.
func (r *Router) endIfDisplaced(l *link) {
	if l.state == linkUp && !l.ending && r.routes.displaced(l.target) {
		l.ending = true
		r.out.Disconnect = append(r.out.Disconnect, l.target.Addr)
	}
}

// usable reports whether a node can be tried now: it is connected, or it is time to
// connect.
func (r *Router) usable(now time.Time) func(addr string) bool {
	return func(addr string) bool {
		l := r.links[addr]
		return l == nil || l.state != linkIdle || !now.Before(l.retryAt)
	}
}

// LinkUp says that a connection from Output.Connect has been made.
func (r *Router) LinkUp(now time.Time, addr string) {
	l := r.links[addr]
	if l == nil || l.state != linkConnecting {
		return
	}
	l.state = linkUp
	l.received, l.silence, l.missed, l.ending = now, time.Time{}, false, false
	r.endIfDisplaced(l)
	waiting := l.waiting
	l.waiting = nil
	for _, c := range waiting {
		if c.state == stateLinking && c.attempt.link == l {
			r.emit(now, c, l)
		}
	}
}

// ErrForeign is the cause of LinkDown if the node belongs to another cluster.
var ErrForeign = errors.New("it belongs to another cluster")

// LinkDown says that a connection broke or could not be made. unsent are the IDs of
// requests that had not left yet. If the cause is ErrForeign, no request over the
// connection had an effect.
func (r *Router) LinkDown(now time.Time, addr string, cause error, unsent []uint64) {
	l := r.links[addr]
	if l == nil || l.state == linkIdle {
		return
	}
	waiting := l.waiting
	l.waiting = nil
	wasHealthy := l.state == linkUp && l.delay == 0
	l.state = linkIdle
	l.delay = min(max(l.delay*13/10, reconnectMin), reconnectMax)
	l.retryAt = now.Add(l.delay)
	for _, g := range r.routes.groups {
		g.skip(l.target)
	}
	lost := CauseLost
	l.cause, l.message = CauseUnsent, l.target.Addr
	if cause != nil {
		l.message += ": " + cause.Error()
	}
	if errors.Is(cause, ErrForeign) {
		lost, l.cause = CauseForeign, CauseForeign
	}
	for _, id := range unsent {
		if c := r.inFlight[id]; c != nil && c.attempt.link == l {
			r.failed(now, c, l.cause, l.message)
		}
	}
	sent := r.sentOver(l)
	for _, c := range sent {
		if c.state == stateInFlight { // the failure of one step of a transaction ends the others
			r.failed(now, c, lost, l.message)
		}
	}
	for _, c := range waiting {
		if c.state == stateLinking && c.attempt.link == l {
			r.failed(now, c, l.cause, l.message)
		}
	}
	// If only the link was cut, the other members will name the same leader, and a node can reach that through a third
	// one. So it connects while it asks them, which saves several round trips.
	if r.options.Self != nil && wasHealthy && len(sent) > 0 && lost == CauseLost {
		r.connect(l)
	}
}

// Heard says that something arrived from a node.
func (r *Router) Heard(now time.Time, addr string) {
	if l := r.links[addr]; l != nil {
		l.received, l.silence, l.missed = now, time.Time{}, false
	}
}

// silenceMax is how long a node may be silent after a request timed out. If another
// request times out later than that, the connection is given up.
const silenceMax = time.Second

// checkSilence looks for half-open connections, as after a cable was pulled. It is
// called when a call's timer fires. A node answers before the timeout even if it cannot
// serve the request, so a node that says nothing at all is out of reach. A new
// connection may reach it.
func (r *Router) checkSilence(now time.Time, c *Call) {
	l := c.attempt.link
	switch {
	case c.state != stateInFlight || c.attempt.local || l.state != linkUp || l.ending || l.received.After(c.attempt.sent):
	case l.silence.IsZero():
		l.silence = now
	case now.Sub(l.silence) >= silenceMax:
		l.ending = true
		r.out.Disconnect = append(r.out.Disconnect, l.target.Addr)
	}
}

// sentOver lists the calls in flight on a link, in the order they were sent.
func (r *Router) sentOver(l *link) []*Call {
	var calls []*Call
	for _, c := range r.inFlight {
		if c.attempt.link == l {
			calls = append(calls, c)
		}
	}
	slices.SortFunc(calls, func(a, b *Call) int {
		if a.attempt.id < b.attempt.id {
			return -1
		}
		return 1
	})
	return calls
}

// dropLinks closes connections to nodes that are no longer in the map, unless a call
// still uses them. It also closes those whose address has passed to another node.
func (r *Router) dropLinks() {
	wanted := make(map[string]bool, len(r.routes.current.Nodes))
	for _, n := range r.routes.current.Nodes {
		wanted[n.Addr] = true
		if l := r.links[n.Addr]; l != nil {
			r.endIfDisplaced(l)
		}
	}
	for _, c := range r.inFlight {
		wanted[c.attempt.link.target.Addr] = true
	}
	var gone []string
	for addr, l := range r.links {
		if !wanted[addr] && len(l.waiting) == 0 && l.state != linkConnecting {
			gone = append(gone, addr)
		}
	}
	slices.Sort(gone)
	for _, addr := range gone {
		if r.links[addr].state == linkUp {
			r.out.Disconnect = append(r.out.Disconnect, addr)
		}
		delete(r.links, addr)
	}
}

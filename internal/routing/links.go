package routing

import (
	"errors"
	"slices"
	"time"
)

// These are the bounds of the backoff before reconnecting to an unreachable node.
const (
	reconnectMin = 20 * time.Millisecond
	reconnectMax = 500 * time.Millisecond
)

// link is the state of the connection to one node. While it is down, calls go to other
// nodes or wait for their timer.
type link struct {
	target Target
	state  linkState
	// waitingCalls lists the calls that wait for the connection to be established.
	waitingCalls []*Call
	// requests and failures are the counters of LinkCounters.
	requests, failures uint64

	// delay is the current reconnect backoff. A response resets it to 0.
	delay time.Duration
	// retryAt is the earliest time to reconnect.
	retryAt time.Time
	// cause and message are the error with which attempts fail until retryAt.
	cause   Cause
	message string

	// receivedAt is when the last message arrived.
	receivedAt time.Time
	silence    silence
	// silentSince is when a request first timed out since the last message arrived, or zero.
	silentSince time.Time
	// probedAt is when the last probe was sent; see grace.go.
	probedAt time.Time
	// localReadTimedOut is true if a local read has timed out since the last message arrived.
	localReadTimedOut bool
	// isEnding is true if the router has asked the driver to disconnect.
	isEnding bool

	// smallBacklog and largeBacklog track queueing on the connections for small and for large requests.
	smallBacklog, largeBacklog backlog
	// signOfLife is when the node last signalled that it is delaying requests.
	signOfLife time.Time
	// transferredAt is when a large transfer from the node last made progress.
	transferredAt time.Time
}

type linkState uint8

const (
	linkIdle linkState = iota
	linkConnecting
	linkUp
)

func (l *link) isOpen() bool { return l.state == linkUp && !l.isEnding }

// link returns the link to a target, and makes it if there is none.
func (r *Router) link(target Target) *link {
	l := r.links[target.Addr]
	if l == nil {
		l = &link{target: target}
		r.links[target.Addr] = l
	}
	return l
}

// retarget chooses the node ID that the next connection expects, because another node can take over an address. If the
// map has several nodes at the address, each failure moves on to the next of them.
func (r *Router) retarget(l *link) {
	nodes := r.routes.nodesAt(l.target.Addr)
	if i := slices.Index(nodes, l.target.Node); len(nodes) > 0 && (i < 0 || l.delay > 0) {
		l.target.Node = nodes[(i+1)%len(nodes)]
	}
}

// endIfDisplaced closes a connection if another node has taken over its address. A tunnelled connection would still
// lead to the old node.
func (r *Router) endIfDisplaced(l *link) {
	if l.isOpen() && r.routes.isDisplaced(l.target) {
		r.disconnect(l)
	}
}

// disconnect asks the driver to close an open connection.
func (r *Router) disconnect(l *link) {
	l.isEnding = true
	r.out.Disconnect = append(r.out.Disconnect, l.target.Addr)
}

// usable returns a function that reports whether a node can be tried now: it is connected, or it is time to
// connect. A node that calls have left because of its silence is not usable.
func (r *Router) usable(now time.Time) func(addr string) bool {
	return func(addr string) bool {
		l := r.links[addr]
		return l == nil || (!l.silence.isBypassed && (l.state != linkIdle || !now.Before(l.retryAt)))
	}
}

// LinkUp says that a connection from Output.Connect has been made.
func (r *Router) LinkUp(now time.Time, addr string) {
	l := r.links[addr]
	if l == nil || l.state != linkConnecting {
		return
	}
	l.state = linkUp
	r.Heard(now, addr)
	l.isEnding = false
	if len(l.waitingCalls) == 0 {
		// The connection may have been made to ask the node who leads a group.
		r.failover.checkBy(now)
	}
	r.endIfDisplaced(l)
	waiting := l.waitingCalls
	l.waitingCalls = nil
	for _, c := range waiting {
		if c.state == stateLinking && c.attempt.link == l {
			r.emit(now, c, l)
		}
	}
}

// ErrForeign is the cause to pass to LinkDown if the node belongs to another cluster.
var ErrForeign = errors.New("it belongs to another cluster")

// LinkDown says that a connection broke or could not be made. The parameter unsent has the IDs of the requests that had
// not left yet. If the cause is ErrForeign, no request over the connection had an effect.
func (r *Router) LinkDown(now time.Time, addr string, cause error, unsent []uint64) {
	l := r.links[addr]
	if l == nil || l.state == linkIdle {
		return
	}
	waiting := l.waitingCalls
	l.waitingCalls = nil
	wasHealthy := l.state == linkUp && l.delay == 0
	l.state = linkIdle
	l.silence.reset()
	l.delay = min(max(l.delay*13/10, reconnectMin), reconnectMax)
	l.retryAt = now.Add(l.delay)
	for _, g := range r.routes.groups {
		g.skip(l.target)
	}
	inFlightCause := CauseLost
	l.cause = CauseUnsent
	l.message = l.target.Addr
	if cause != nil {
		l.message += ": " + cause.Error()
	}
	if errors.Is(cause, ErrForeign) {
		inFlightCause = CauseForeign
		l.cause = CauseForeign
	}
	for _, id := range unsent {
		if c := r.inFlight[id]; c != nil && c.attempt.link == l {
			r.handleFailure(now, c, l.cause, detail{message: l.message})
		}
	}
	sentCalls := r.sentOver(l)
	for _, c := range sentCalls {
		// The call may have ended during this loop, because one failed step of a transaction ends the other steps.
		if c.state == stateInFlight {
			r.handleFailure(now, c, inFlightCause, detail{message: l.message})
		}
	}
	for _, c := range waiting {
		if c.state == stateLinking && c.attempt.link == l {
			r.handleFailure(now, c, l.cause, detail{message: l.message})
		}
	}
	// If only this link was cut, the other members will name the same leader again. A router on a node can still reach
	// that leader, because the new connection can go through a third node. Reconnecting while the members are being
	// asked saves several round trips.
	if r.options.Self != nil && wasHealthy && len(sentCalls) > 0 && inFlightCause == CauseLost {
		r.connect(l)
	}
}

// Heard says that something arrived from a node.
func (r *Router) Heard(now time.Time, addr string) {
	if l := r.links[addr]; l != nil {
		l.receivedAt = now
		l.silence.end(now)
		l.silentSince = time.Time{}
		l.localReadTimedOut = false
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
	isNeeded := make(map[string]bool, len(r.routes.current.Nodes))
	for _, n := range r.routes.current.Nodes {
		isNeeded[n.Addr] = true
		if l := r.links[n.Addr]; l != nil {
			r.endIfDisplaced(l)
		}
	}
	for _, c := range r.inFlight {
		isNeeded[c.attempt.link.target.Addr] = true
	}
	var unusedAddrs []string
	for addr, l := range r.links {
		if !isNeeded[addr] && len(l.waitingCalls) == 0 && l.state != linkConnecting {
			unusedAddrs = append(unusedAddrs, addr)
		}
	}
	slices.Sort(unusedAddrs)
	for _, addr := range unusedAddrs {
		if r.links[addr].state == linkUp {
			r.out.Disconnect = append(r.out.Disconnect, addr)
		}
		delete(r.links, addr)
	}
}

package routing

import (
	"cmp"
	"slices"
)

// Counters count what a Router has done since it was made.
type Counters struct {
	// Requests counts the attempts that were sent. A frame is one request.
	Requests uint64
	// Retries counts the attempts that followed a failed one, and the transactions that started again.
	Retries uint64
	// Redirects counts the responses that said to ask another node or group.
	Redirects uint64
	// Refreshes counts how often the router has asked for a newer map than the one it had.
	Refreshes uint64
}

// LinkCounters count the attempts at one address.
type LinkCounters struct {
	Target Target
	// Requests counts the attempts that were sent.
	Requests uint64
	// Failures counts the attempts that got no connection, lost it, or timed out without a response.
	Failures uint64
}

// Stats returns the router's counters, and those of each node that it has tried, sorted by ID. It forgets a node that
// has left the map.
func (r *Router) Stats() (Counters, []LinkCounters) {
	var links []LinkCounters
	for _, l := range r.links {
		links = append(links, LinkCounters{Target: l.target, Requests: l.requests, Failures: l.failures})
	}
	slices.SortFunc(links, func(a, b LinkCounters) int {
		return cmp.Or(cmp.Compare(a.Target.Node, b.Target.Node), cmp.Compare(a.Target.Addr, b.Target.Addr))
	})
	return r.counters, links
}

// countRequest counts the attempt of a call that is being sent.
func (s *Counters) countRequest(c *Call) {
	s.Requests++
	c.attempt.link.requests++
	if c.history.hasFailed {
		s.Retries++
	}
}

// countRefusal counts a response that has not served its call.
func (s *Counters) countRefusal(cause Cause) {
	if next := ruleFor(cause).next; next == actionFollowLeader || next == actionFollowMove || next == actionRehome {
		s.Redirects++
	}
}

// countFailure counts an attempt that has failed without a response. The link may be nil for other causes.
func (l *link) countFailure(cause Cause) {
	if cause == CauseLost || cause == CauseUnsent || cause == CauseSilent {
		l.failures++
	}
}

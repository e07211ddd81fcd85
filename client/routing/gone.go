package routing

import (
	"cmp"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A node sends reads on behalf of its clients. If such a client has gone, the router ends its slow reads, and tells
// their leaders, which would otherwise work for nobody. Writes go on.

// goneCheck is how long a read is in flight before the router asks for its owner, and how often it asks.
const goneCheck = 100 * time.Millisecond

// mayBeDropped reports whether a call is a read that can wait at its leader, and that only its owner needs.
func (c *Call) mayBeDropped() bool {
	return c.Request.GetOwner() != 0 && c.kind == kindRead && !c.internal && runs(c.Request)
}

// watchOwner makes sure that dropGone looks at a call that is in flight.
func (r *Router) watchOwner(now time.Time, c *Call) {
	if r.options.Gone != nil && r.goneAt.IsZero() && c.mayBeDropped() {
		r.goneAt = now.Add(goneCheck)
	}
}

// dropGone ends the reads whose owners have gone, if it is time to look for them.
func (r *Router) dropGone(now time.Time) {
	if r.goneAt.IsZero() || now.Before(r.goneAt) {
		return
	}
	r.goneAt = time.Time{}
	var dropped []*Call
	for _, c := range r.inFlight {
		if c.mayBeDropped() && now.Sub(c.attempt.sent) >= goneCheck && r.options.Gone(c.Request.Owner) {
			dropped = append(dropped, c)
		} else {
			r.watchOwner(now, c)
		}
	}
	slices.SortFunc(dropped, func(a, b *Call) int { return cmp.Compare(a.attempt.id, b.attempt.id) })
	for _, c := range dropped {
		r.lastID++
		notice := &flotillav1.Request{Id: r.lastID, Owner: c.Request.Owner, OwnerGone: true}
		r.out.Sends = append(r.out.Sends, Send{To: c.attempt.link.target, Request: notice})
		r.Cancel(now, c, ReasonCancelled)
	}
}

package routing

import (
	"cmp"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A node sends reads on behalf of its clients, and Request.Owner identifies the client. If it disconnects, the router
// cancels its slow reads and tells the leaders to stop working on them. Writes are not cancelled.

// ownerCheckInterval is how long a read must be in flight before the router checks its owner, and the interval between
// checks.
const ownerCheckInterval = 100 * time.Millisecond

// mayBeDropped reports whether a call may be cancelled when its owner disconnects. That is true for a read with Redis
// commands, which may take long at the leader, and whose result only its owner needs. A script that is tried as a read is no such
// read, because its result says whether it has to be sent as a write.
func (c *Call) mayBeDropped() bool {
	return c.Request.GetOwner() != 0 && c.kind == kindRead && !c.internal && hasRedisCommands(c.Request) &&
		!slices.ContainsFunc(c.Request.Ops, isTrial)
}

func isTrial(op *flotillav1.Op) bool { return op.GetRun().GetIsTrial() }

// watchOwner schedules a run of cancelOrphanedReads, if that function may have to cancel the call.
func (r *Router) watchOwner(now time.Time, c *Call) {
	if r.options.Gone != nil && r.ownerCheckAt.IsZero() && c.mayBeDropped() {
		r.ownerCheckAt = now.Add(ownerCheckInterval)
	}
}

// cancelOrphanedReads cancels the reads whose owners have disconnected. It does nothing before Router.ownerCheckAt.
func (r *Router) cancelOrphanedReads(now time.Time) {
	if r.ownerCheckAt.IsZero() || now.Before(r.ownerCheckAt) {
		return
	}
	r.ownerCheckAt = time.Time{}
	var dropped []*Call
	for _, c := range r.inFlight {
		if c.mayBeDropped() && now.Sub(c.attempt.sentAt) >= ownerCheckInterval && r.options.Gone(c.Request.Owner) {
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

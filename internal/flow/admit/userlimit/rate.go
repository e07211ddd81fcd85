package userlimit

import "github.com/flotilla-kv/flotilla/internal/flow/admit"

// Rate is a rate that belongs to no user, such as that of a virtual etcd. Its seats take turns like those of a user.
type Rate struct{ user user }

// NewRate returns a rate without a limit.
func NewRate() *Rate {
	r := &Rate{user: user{limiter: New()}}
	r.user.tally.Store(new(tally))
	return r
}

// Set sets the number of commands a second. Zero means unlimited.
func (r *Rate) Set(rate int) { r.user.turns.setRate(rate) }

// HasWaiters reports whether requests wait for the rate.
func (r *Rate) HasWaiters() bool {
	t := &r.user.turns
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.waiting) > 0
}

// SeatFor returns the seat of a connection. That is previous, if it belongs to this rate. The seat need not be left.
func (r *Rate) SeatFor(owner *admit.Owner, previous *Seat) *Seat {
	if previous != nil && previous.user == &r.user {
		return previous
	}
	return &Seat{user: &r.user, owner: owner}
}

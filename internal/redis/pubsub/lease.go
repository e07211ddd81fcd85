package pubsub

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A message triggers a renewal if the lease expires within renewBefore, so that steady traffic never waits for a lease.
const renewBefore = leaseTime / 4

// lease is this node's copy of another node's interest, as received on the current stream. The zero value allows all
// messages. The lease for a node of release 0.3.0 never gets an interest.
type lease struct {
	interest *interest
	// until is when the lease expires. Earlier messages may be skipped if they do not match the interest.
	until time.Time
	// asked is when the outstanding lease request was sent, or zero if there is none.
	asked time.Time
	// due is true if the next batch must request a new lease.
	due bool
	// number is the version of interest.
	number uint64
	// confirmed is the last version that this node has confirmed.
	confirmed uint64
}

// rulesOut reports whether the lease proves that the node had no subscriber for m when it was published.
func (l *lease) rulesOut(m outgoing, published time.Time) bool {
	return published.Before(l.until) && !l.interest.wants(m)
}

// allows reports whether m should be sent. A message that is neither allowed nor ruled out must wait for a new lease.
func (l *lease) allows(m outgoing) bool { return l.interest == nil || l.interest.wants(m) }

// renew schedules a lease request if the lease is about to expire and no request is pending. It reports whether it has
// scheduled one.
func (l *lease) renew(published time.Time) bool {
	if l.due || !l.asked.IsZero() || l.until.Sub(published) > renewBefore {
		return false
	}
	l.due = true
	return true
}

// fill adds any pending lease request and confirmation to a batch. It reports whether it added anything.
func (l *lease) fill(batch *flotillav1.PublishBatch, now time.Time) bool {
	if l.due {
		batch.Ask = true
		l.due = false
		l.asked = now
	}
	if l.confirmed != l.number {
		batch.Confirmed = l.number
		l.confirmed = l.number
	}
	return batch.Ask || batch.Confirmed != 0
}

// apply applies the interest update from a response. It returns false if the update is invalid.
func (l *lease) apply(update *flotillav1.Interest) bool {
	unasked := update.Lease && l.asked.IsZero()
	if unasked || slices.ContainsFunc(update.Flipped, func(bit uint32) bool { return bit >= interestBits }) {
		return false
	}
	if l.interest == nil {
		l.interest = new(interest)
	}
	for _, bit := range update.Flipped {
		l.interest.flip(bit)
	}
	l.number = update.Number
	if update.Lease {
		l.until = l.asked.Add(leaseTime)
		l.asked = time.Time{}
	}
	return true
}

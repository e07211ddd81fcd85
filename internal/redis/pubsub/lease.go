package pubsub

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// renewBefore is how long before the end of a lease a message renews it, so that steady messages never wait for one.
const renewBefore = leaseTime / 4

// lease is what this node knows of another's interest, from the present stream to it. The zero value knows nothing,
// and lets all messages go. It stays so for a node of release 0.3.0.
type lease struct {
	interest  *interest
	until     time.Time // what is published before that may be left out if the interest does not want it
	asked     time.Time // when the ask was sent that has no answer yet; zero: there is none
	due       bool      // an ask is to be sent
	number    uint64    // of the interest
	confirmed uint64    // the last number that was sent
}

// rulesOut reports whether the node has no subscriber for a message that was published at some time.
func (l *lease) rulesOut(m outgoing, published time.Time) bool {
	return published.Before(l.until) && !l.interest.wants(m)
}

// lets reports whether a message is to be sent. If it is not ruled out either, it must wait for a new lease.
func (l *lease) lets(m outgoing) bool { return l.interest == nil || l.interest.wants(m) }

// renew reports whether an ask has become due, because the lease ends soon after a message.
func (l *lease) renew(published time.Time) bool {
	if l.due || !l.asked.IsZero() || l.until.Sub(published) > renewBefore {
		return false
	}
	l.due = true
	return true
}

// fill adds what there is to tell to a batch, and reports whether there was anything.
func (l *lease) fill(batch *flotillav1.PublishBatch, now time.Time) bool {
	if l.due {
		batch.Ask, l.due, l.asked = true, false, now
	}
	if l.confirmed != l.number {
		batch.Confirmed, l.confirmed = l.number, l.number
	}
	return batch.Ask || batch.Confirmed != 0
}

// apply takes the interest in a reply. It returns false if that cannot be right.
func (l *lease) apply(told *flotillav1.Interest) bool {
	unasked := told.Lease && l.asked.IsZero()
	if unasked || slices.ContainsFunc(told.Flipped, func(bit uint32) bool { return bit >= interestBits }) {
		return false
	}
	if l.interest == nil {
		l.interest = new(interest)
	}
	for _, bit := range told.Flipped {
		l.interest.flip(bit)
	}
	l.number = told.Number
	if told.Lease {
		l.until, l.asked = l.asked.Add(leaseTime), time.Time{}
	}
	return true
}

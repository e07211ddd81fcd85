package pubsub

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A message triggers a renewal if the lease expires within renewBefore, so that steady traffic never waits for a lease.
const renewBefore = leaseTime / 4

// lease lets a publisher skip the messages for which another node has no subscriber. It holds that node's interest (a bitmap
// of its subscriptions), as received on the current stream, and says how long to trust it. The zero value skips nothing.
type lease struct {
	interest *interest
	// expiry is when the lease expires. Messages that are published before then may be skipped if they do not match the
	// interest.
	expiry time.Time
	// requestTime is when the outstanding lease request was sent, or zero if there is none.
	requestTime time.Time
	// needsRenewal is true if the next batch must request a new lease.
	needsRenewal bool
	// version is the version of interest.
	version uint64
	// confirmedVersion is the last version that this node has confirmed.
	confirmedVersion uint64
}

// rulesOut reports whether m may be skipped: the lease was valid when m was published, and shows no subscriber for it.
func (l *lease) rulesOut(m outgoing, publishTime time.Time) bool {
	return publishTime.Before(l.expiry) && !l.interest.wants(m)
}

// allows reports whether m should be sent. A message that is neither allowed nor ruled out must wait for a new lease.
func (l *lease) allows(m outgoing) bool { return l.interest == nil || l.interest.wants(m) }

// renew schedules a lease request if the lease is about to expire and no request is pending. It reports whether it has
// scheduled one.
func (l *lease) renew(publishTime time.Time) bool {
	if l.needsRenewal || !l.requestTime.IsZero() || l.expiry.Sub(publishTime) > renewBefore {
		return false
	}
	l.needsRenewal = true
	return true
}

// fill adds any pending lease request and confirmation to a batch. It reports whether it added anything.
func (l *lease) fill(batch *flotillav1.PublishBatch, now time.Time) bool {
	if l.needsRenewal {
		batch.Ask = true
		l.needsRenewal = false
		l.requestTime = now
	}
	if l.confirmedVersion != l.version {
		batch.Confirmed = l.version
		l.confirmedVersion = l.version
	}
	return batch.Ask || batch.Confirmed != 0
}

// apply applies the interest update from a response. It returns false if the update is invalid.
func (l *lease) apply(update *flotillav1.Interest) bool {
	isUnrequested := update.Lease && l.requestTime.IsZero()
	if isUnrequested || slices.ContainsFunc(update.Flipped, func(bit uint32) bool { return bit >= interestBits }) {
		return false
	}
	if l.interest == nil {
		l.interest = new(interest)
	}
	for _, bit := range update.Flipped {
		l.interest.flip(bit)
	}
	l.version = update.Number
	if update.Lease {
		l.expiry = l.requestTime.Add(leaseTime)
		l.requestTime = time.Time{}
	}
	return true
}

package pipeline

import "time"

// Writes of the same keys in several groups take effect one by one as operations, but share a batch as Runs. So a group
// at which they queue refuses them with Response.OffersBatch, and they are sent again in a combined request of Runs.
// They keep their deadline, because the Redis client knows nothing of this.

// inviteBatchOffer marks a request that is about to be submitted, if it could be sent as Runs.
func (r *Request) inviteBatchOffer() {
	r.Message.TakesBatchOffer = r.isCrossShard() && r.IsWrite && !r.IsRun && !r.staysApart && !r.hasBatchOffer &&
		r.Ops <= mergeOpsMax && r.commandBytes() <= MergeRunBytesMax
}

// takeBatchOffer sends a request again as Runs. It has had no effect.
func (p *Pipeline) takeBatchOffer(r *Request, out *Output) {
	first := r
	if r.members != nil {
		r.state = requestEnded
		first = r.members[0]
		for _, m := range r.members {
			m.isCarried = false
		}
	}
	first.hasBatchOffer = true
	first.DroppedBytes = 0
	p.start(first, out)
}

// followsOffer reports whether r is a combined request whose members were offered a batch.
func (r *Request) followsOffer() bool { return r.members != nil && r.members[0].timeLeft > 0 }

// limitTime limits the timeout with which a request or its members are sent again.
func (r *Request) limitTime(timeLeft time.Duration) {
	r.timeLeft = max(timeLeft, time.Millisecond)
	for _, m := range r.members {
		m.timeLeft = r.timeLeft
	}
}

// MayRunLong reports whether the request may exceed its timeout once the leader has begun to run it.
func (r *Request) MayRunLong() bool { return r.IsRun && !r.followsOffer() }

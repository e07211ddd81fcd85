package pipeline

import (
	"math"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// timeouts decides how long the commands of a connection wait for their shards.
//
// A command's timeout starts when it no longer waits for another command, because a busy cluster may be slow for each
// one. There is one exception: time spent behind a request that timed out does count. So a pipeline completes within
// about one timeout, even if many of its commands need a shard that is down. Otherwise clients would time out and
// resend the whole pipeline.
//
// A command that arrives after a failure gets the full timeout, so the first new command after an outage succeeds.
type timeouts struct {
	fullTimeout time.Duration
	// lastTimeouts records when a request last timed out on a shard. The shard's next response clears the entry.
	lastTimeouts map[timeoutKey]time.Time
	// latest is when a request last timed out on any shard. It is zero if no command can have waited for that.
	latest time.Time
}

// timeoutKey identifies the commands that a failure affects. If a cross-shard request fails, it is unknown which shard was
// the cause, so the failure affects only other cross-shard requests.
type timeoutKey struct {
	shard shardmap.ShardID
	// crossShard is true if the command also has keys in other shards.
	crossShard bool
}

const (
	// At least 1/attemptDivisor of the full time must be left for another attempt. A shorter one could fail
	// because a healthy link is slow, and the commands behind it would have too little time themselves.
	attemptDivisor = 2

	// A connection with bulkOps operations in progress is loading data in bulk. The client is still sending or expects
	// to wait, and the cluster may be saturated, so the timeout is multiplied by bulkFactor. Once a command has timed
	// out, even one that started before the bulk load, its shard is probably down, and the commands behind it lose that
	// factor. In case the shard was only slow, they get one more attempt if they have waited for at most the full timeout.
	bulkOps    = OpsMax * 3 / 4
	bulkFactor = 4

	// The short attempt of leftInOrder adds 1/shortDivisor of the full timeout.
	shortDivisor = 8
)

// WorthTrying reports whether enough of the full timeout is left for another attempt.
func WorthTrying(timeLeft, fullTimeout time.Duration) bool {
	return timeLeft >= fullTimeout/attemptDivisor
}

// TimeLeft returns the timeout for a request that bypasses the pipeline. If it is 0, the request should fail.
func (p *Pipeline) TimeLeft(shards []shardmap.ShardID, received time.Time) time.Duration {
	return min(p.timeouts.timeLeft(shards, len(shards) > 1, received, false /* isBulk */), p.timeouts.leftInOrder(received))
}

// RecordOutcome records the result of a request that has bypassed the pipeline.
func (p *Pipeline) RecordOutcome(now time.Time, shards []shardmap.ShardID, code flotillav1.Code) {
	p.timeouts.recordOutcome(now, shards, len(shards) > 1, code)
}

// ForgetFailures drops the failures that happened before an arrival. All earlier commands must have ended.
func (p *Pipeline) ForgetFailures(arrival Arrival) {
	p.timeouts.forget(arrival.ReceivedAt)
	if !p.FollowsFailedWrite(arrival) {
		p.writeFailedAt = time.Time{}
	}
}

// timeoutOf returns the timeout that a command gets if it starts now. If that is 0, the command fails.
func (p *Pipeline) timeoutOf(c *command) time.Duration {
	isBulk := p.ops >= bulkOps
	timeout := p.timeouts.timeLeft([]shardmap.ShardID{c.Shard}, c.isCrossShard(), c.arrival.ReceivedAt, isBulk)
	if p.orderedCount > 0 {
		return min(timeout, p.timeouts.leftInOrder(c.arrival.ReceivedAt))
	}
	return timeout
}

// timeLeft returns the remaining timeout of a request that is ready to be submitted. If it is 0, the request fails.
// isCrossShard is true if one command spans the shards, and false if each command uses a single shard.
func (t *timeouts) timeLeft(shards []shardmap.ShardID, isCrossShard bool, receivedAt time.Time, isBulk bool) time.Duration {
	fullTimeout := t.fullTimeout
	waited := t.waited(shards, isCrossShard, receivedAt)
	switch {
	case isBulk && waited == 0:
		return fullTimeout * bulkFactor
	case isBulk:
		waited = max(waited-fullTimeout/attemptDivisor, 0)
	}
	if remaining := fullTimeout - waited; WorthTrying(remaining, fullTimeout) {
		return remaining
	}
	return 0
}

// leftInOrder is like timeLeft for a command that has waited for earlier ones in all shards. If one of those has timed out,
// the command still gets a short attempt, because its own shard may be up.
func (t *timeouts) leftInOrder(receivedAt time.Time) time.Duration {
	short := t.fullTimeout / shortDivisor
	if !t.latest.After(receivedAt) {
		return math.MaxInt64
	}
	if remaining := t.fullTimeout + short - t.latest.Sub(receivedAt); WorthTrying(remaining, short) {
		return min(remaining, t.fullTimeout)
	}
	return 0
}

// waited returns the time from a command's arrival to the latest timeout that affects the given shards, or 0 if there
// was no timeout after the arrival.
func (t *timeouts) waited(shards []shardmap.ShardID, isCrossShard bool, received time.Time) (longest time.Duration) {
	if len(t.lastTimeouts) == 0 {
		return 0
	}
	for _, shard := range shards {
		for _, crossShard := range [2]bool{false, true} {
			if timedOutAt, ok := t.lastTimeouts[timeoutKey{shard, crossShard}]; ok && (!crossShard || isCrossShard) {
				longest = max(longest, timedOutAt.Sub(received))
			}
		}
	}
	return longest
}

// recordOutcome records the result of a request.
func (t *timeouts) recordOutcome(now time.Time, shards []shardmap.ShardID, isCrossShard bool, code flotillav1.Code) {
	switch {
	case IsRetryTimeout(code):
		if t.lastTimeouts == nil {
			t.lastTimeouts = make(map[timeoutKey]time.Time)
		}
		t.latest = now
		for _, shard := range shards {
			t.lastTimeouts[timeoutKey{shard, isCrossShard}] = now
		}
	case len(t.lastTimeouts) > 0:
		for _, shard := range shards {
			delete(t.lastTimeouts, timeoutKey{shard, false})
			delete(t.lastTimeouts, timeoutKey{shard, true})
		}
	}
}

// forget drops the failures that happened before the given time.
func (t *timeouts) forget(received time.Time) {
	if received.After(t.latest) {
		t.latest = time.Time{}
	}
	for key, timedOutAt := range t.lastTimeouts {
		if received.After(timedOutAt) {
			delete(t.lastTimeouts, key)
		}
	}
}

// IsRetryTimeout reports whether code is a temporary failure, which means that the request was retried until it timed out.
func IsRetryTimeout(code flotillav1.Code) bool {
	switch code {
	case flotillav1.Code_NO_QUORUM, flotillav1.Code_UNAVAILABLE, flotillav1.Code_UNKNOWN,
		flotillav1.Code_BUSY, flotillav1.Code_NOT_LEADER, flotillav1.Code_MOVED:
		return true
	}
	return false
}

package resp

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
// A command that arrives after a failure gets the full timeout, so the first new command after an outage succeeds. The
// type input records when the commands of a long pipeline arrived.
type timeouts struct {
	full time.Duration
	// lost records when a request last timed out on a shard. The shard's next response clears the entry.
	lost map[lostKey]time.Time
}

// lostKey identifies the commands that a failure affects. If a cross-shard request fails, it is unknown which shard was
// the cause, so the failure affects only other cross-shard requests.
type lostKey struct {
	shard shardmap.ShardID
	// others is true if the command also has keys in other shards.
	others bool
}

const (
	// At least 1/leastPart of the full time must be left for another attempt. A shorter one could fail
	// because a healthy link is slow, and the commands behind it would have too little time themselves.
	leastPart = 2

	// A connection with bulkOps operations in progress is loading data in bulk. The client is still sending or expects
	// to wait, and the cluster may be saturated, so the timeout is multiplied by bulkTimes. If a command fails anyway,
	// or one that started before the bulk load fails, the shard is probably down. The commands behind it get one more
	// short attempt, in case the shard was only slow.
	bulkOps   = opsMax * 3 / 4
	bulkTimes = 4

	// A short attempt gets 1/shortPart of the full timeout. A pipeline may spend one on each shard that is down, if it
	// has a different kind of wake-up for each.
	shortPart = 8
)

// left returns the remaining timeout of a request that is ready to be submitted. If it is 0, the request fails. crosses
// is true if one command spans the shards, and false if each command uses a single shard.
func (p *timeouts) left(shards []shardmap.ShardID, crosses bool, received time.Time, bulk bool) time.Duration {
	full := p.full
	waited := p.waited(shards, crosses, received)
	switch {
	case bulk && waited == 0:
		return full * bulkTimes
	case bulk:
		waited = max(waited-full/leastPart, 0)
	}
	if left := full - waited; left >= full/leastPart {
		return left
	}
	return 0
}

// leftForWakeup returns the remaining timeout of a wake-up, which has waited for earlier writes in all shards. If one
// of those timed out, the wake-up still gets a short attempt, because its own shard may be up.
func (p *timeouts) leftForWakeup(received time.Time) time.Duration {
	waited := p.lostAfter(received)
	if waited == 0 {
		return math.MaxInt64
	}
	return max(p.full-waited, p.full/shortPart)
}

// lostAfter returns the time from received to the latest timeout in any shard, or 0 if there was none since.
func (p *timeouts) lostAfter(received time.Time) (waited time.Duration) {
	for _, at := range p.lost {
		waited = max(waited, at.Sub(received))
	}
	return waited
}

// waited returns the time from received to the latest timeout that affects the given shards, or 0 if there was none
// since.
func (p *timeouts) waited(shards []shardmap.ShardID, crosses bool, received time.Time) (longest time.Duration) {
	if len(p.lost) == 0 {
		return 0
	}
	for _, shard := range shards {
		for _, others := range [2]bool{false, true} {
			if at, there := p.lost[lostKey{shard, others}]; there && (!others || crosses) {
				longest = max(longest, at.Sub(received))
			}
		}
	}
	return longest
}

// learn records the result of a request.
func (p *timeouts) learn(now time.Time, shards []shardmap.ShardID, crosses bool, code flotillav1.Code) {
	switch {
	case gaveUp(code):
		if p.lost == nil {
			p.lost = make(map[lostKey]time.Time)
		}
		for _, shard := range shards {
			p.lost[lostKey{shard, crosses}] = now
		}
	case len(p.lost) > 0:
		for _, shard := range shards {
			delete(p.lost, lostKey{shard, false})
			delete(p.lost, lostKey{shard, true})
		}
	}
}

// forget drops the failures that happened before received. All earlier commands must have completed.
func (p *timeouts) forget(received time.Time) {
	for at, since := range p.lost {
		if received.After(since) {
			delete(p.lost, at)
		}
	}
}

// gaveUp reports whether code is a temporary failure, which means that the request was retried until it timed out.
func gaveUp(code flotillav1.Code) bool {
	switch code {
	case flotillav1.Code_NO_QUORUM, flotillav1.Code_UNAVAILABLE, flotillav1.Code_UNKNOWN,
		flotillav1.Code_BUSY, flotillav1.Code_NOT_LEADER, flotillav1.Code_MOVED:
		return true
	}
	return false
}

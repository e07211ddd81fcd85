package routing

import (
	"cmp"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Lane keeps the calls of one caller to the same shard in order. It has one request in
// flight for each shard. Calls behind that request wait until it is answered.
// The zero value is ready to use. A lane belongs to the Router that its calls are submitted to.
//
// If a write ends with an unknown outcome, it may still take effect. So before the next call starts, the lane closes the
// write's sequence number: it sends an Outcome request, after which the write can no longer be applied. For a transaction,
// only the shards of its home (the group that decides it) wait for this. In other shards, the order is kept only for the
// keys that the transaction has locked. The marks of a shared transaction would let the next one pass, so the lane's
// transactions take ordinary locks until that number is closed.
type Lane struct {
	// Serial is true if the caller orders its calls itself, by submitting each only after those it depends on have
	// ended. The lane then only closes numbers, and a call is queued only while a number has to be closed.
	Serial bool

	queues map[shardmap.ShardID]*laneQueue
}

// laneQueue holds a lane's calls to one shard.
type laneQueue struct {
	// calls is in submission order. A call is removed when it and all earlier calls have ended.
	calls []*Call
	// running is the call that has reached the front, or a request that closes a number. It is nil if the queue is idle.
	running *Call
	// unresolved are the numbers of writes that may still take effect although their
	// caller has given up. They must be closed before the next call runs.
	unresolved []*number
}

// closingTimeout bounds one request that closes a number. If it fails and calls are
// waiting, the lane tries again.
const closingTimeout = 10 * time.Second

// spareQueuesMax limits the queues that a router keeps for reuse.
const spareQueuesMax = 4096

// enterLane appends a call to the queues of all its shards. The call starts when it is first in each, and stays in them
// until it ends. All queues have the same order, so calls cannot deadlock.
func (r *Router) enterLane(now time.Time, c *Call) {
	l := c.Lane
	if c.Request.GetShared() {
		l.closeShared(now, r)
	}
	if l.Serial && !slices.ContainsFunc(c.laneShards, l.hasQueue) {
		c.unqueued = true
		r.start(now, c)
		return
	}
	c.state = stateHeld
	for _, shard := range c.laneShards {
		q := r.queue(l, shard)
		q.calls = append(q.calls, c)
	}
	r.startNextInAllQueues(now, c)
}

func (l *Lane) hasQueue(shard shardmap.ShardID) bool { return l.queues[shard] != nil }

// queue returns a lane's queue for a shard, and makes it if necessary.
func (r *Router) queue(l *Lane, shard shardmap.ShardID) *laneQueue {
	if l.queues == nil {
		l.queues = make(map[shardmap.ShardID]*laneQueue)
	}
	q := l.queues[shard]
	if q == nil {
		q = r.newQueue()
		l.queues[shard] = q
	}
	return q
}

func (r *Router) newQueue() *laneQueue {
	last := len(r.spareQueues) - 1
	if last < 0 {
		return new(laneQueue)
	}
	q := r.spareQueues[last]
	r.spareQueues = r.spareQueues[:last]
	return q
}

// dropQueue removes a queue that is empty.
func (r *Router) dropQueue(l *Lane, shard shardmap.ShardID, q *laneQueue) {
	delete(l.queues, shard)
	if len(r.spareQueues) < spareQueuesMax && cap(q.calls) <= 8 {
		r.spareQueues = append(r.spareQueues, q)
	}
}

// startNextInAllQueues starts the next request in each idle queue of the call's shards.
func (r *Router) startNextInAllQueues(now time.Time, c *Call) {
	for _, shard := range c.laneShards {
		if q := c.Lane.queues[shard]; q != nil && q.running == nil {
			r.startNext(now, c.Lane, shard, q)
		}
	}
}

// leaveLane removes a call that has ended from its queues, and starts the next calls. If the call may still take
// effect, the queues close its number first.
//
// For a transaction, only the queues of its home group close the number. Its keys in other groups were locked before
// the Decide was sent, and the locks delay later requests until the outcome is final. So an unavailable home group does
// not block the lane's other requests to healthy groups.
func (r *Router) leaveLane(now time.Time, c *Call, f *Failure) {
	carrier := cmp.Or(c.carrier(), c)
	if carrier != c && f != nil {
		c.number = carrier.number
		c.numbered = carrier.numbered
		c.number.borrowed = true
	}
	isOutcomeUnknown := f != nil && f.Possible && c.numbered
	if r.closing {
		return
	}
	if c.unqueued && !isOutcomeUnknown {
		return
	}
	if c.laneShards == nil {
		c.findLaneShards()
	}
	if isOutcomeUnknown && c.txn != nil && carrier.txn.isShared {
		r.queue(c.Lane, sharedHome).addUnresolved(&c.number)
	}
	for _, shard := range c.laneShards {
		if !c.unqueued {
			q := c.Lane.queues[shard]
			if q == nil || q.running != c {
				// The call had not started in this queue. Router.startNext will skip it.
				continue
			}
			q.running = nil
			if c.kind == kindOutcome && c.internal && isNumberClosed(f) {
				q.unresolved[0].finish()
				q.unresolved = slices.Delete(q.unresolved, 0, 1)
			}
		}
		if isOutcomeUnknown && (c.txn == nil || carrier.txn.isAtHome(shard)) {
			r.queue(c.Lane, shard).addUnresolved(&c.number)
		}
	}
	r.startNextInAllQueues(now, c)
}

// mayShare reports whether all shared transactions of a lane are decided or closed. l may be nil.
func (l *Lane) mayShare() bool {
	return l == nil || !l.hasQueue(sharedHome) || len(l.queues[sharedHome].unresolved) == 0
}

// closeShared begins to close a number that keeps the lane from sharing. No call waits for that.
func (l *Lane) closeShared(now time.Time, r *Router) {
	if !l.mayShare() && l.queues[sharedHome].running == nil {
		q := l.queues[sharedHome]
		q.running = newCloseCall(now, l, sharedHome, *q.unresolved[0])
		r.timers.set(q.running, q.running.Deadline)
		r.start(now, q.running)
	}
}

// addUnresolved adds a number to q.unresolved. It ignores duplicates, because the calls in a frame share a number.
func (q *laneQueue) addUnresolved(n *number) {
	if !slices.ContainsFunc(q.unresolved, func(other *number) bool { return *other == *n }) {
		q.unresolved = append(q.unresolved, n)
	}
}

// isNumberClosed reports whether a number counts as closed after the request to close it has ended with f. It does if
// the request succeeded (f is nil), if the session has expired, or if the request was refused as invalid.
func isNumberClosed(f *Failure) bool {
	return f == nil || f.Reason == ReasonSessionExpired || f.Reason == ReasonInvalid
}

// startNext starts a lane's next request to a shard.
func (r *Router) startNext(now time.Time, l *Lane, shard shardmap.ShardID, q *laneQueue) {
	q.dropEnded()
	var c *Call
	switch {
	case len(q.calls) == 0 && len(q.unresolved) == 0:
		r.dropQueue(l, shard, q)
		return
	case len(q.calls) == 0:
		// The number will be closed when the next call arrives.
		return
	case len(q.unresolved) > 0:
		c = newCloseCall(now, l, shard, *q.unresolved[0])
		r.timers.set(c, c.Deadline)
	default:
		c = q.calls[0]
	}
	q.running = c
	c.frontCount++
	if c.frontCount >= len(c.laneShards) { // Otherwise the call still waits in other queues.
		r.start(now, c)
	}
}

// newCloseCall returns an Outcome call that closes n. The call runs in the lane's queue for queueShard.
func newCloseCall(now time.Time, l *Lane, queueShard shardmap.ShardID, n number) *Call {
	writeID := n.id()
	return &Call{
		Request: &flotillav1.Request{
			Shard:   uint64(writeID.Shard),
			Outcome: &flotillav1.Outcome{ClientId: writeID.Client, BirthMs: writeID.BirthMS, Seq: writeID.Seq},
		},
		Deadline:     now.Add(closingTimeout),
		Lane:         l,
		kind:         kindOutcome,
		shard:        n.shard,
		internal:     true,
		laneRole:     laneRole{laneShards: []shardmap.ShardID{queueShard}},
		callProgress: newProgress(),
	}
}

// dropEnded removes the calls that have ended from the head of the queue.
func (q *laneQueue) dropEnded() {
	n := slices.IndexFunc(q.calls, func(c *Call) bool { return c.state != stateDone })
	if n < 0 {
		// Keep the slice's capacity for reuse.
		q.calls = slices.Delete(q.calls, 0, len(q.calls))
		return
	}
	clear(q.calls[:n])
	q.calls = q.calls[n:]
}

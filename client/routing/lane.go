package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Lane keeps the calls of one caller to the same shard in order. It has one request in
// flight for each shard. Calls behind that request wait, and continue together when it
// is answered. The zero value is ready to use. A lane belongs to the Router that its
// calls are submitted to.
//
// If a write of a lane ends without a conclusive answer, it may still take effect.
// Before the next call continues, the lane closes the write's number with an Outcome
// request. If the write was a transaction, this is so in the shards of its home. In the
// others, the order then holds for the keys that it has locked.
type Lane struct {
	queues map[shardmap.ShardID]*laneQueue
}

// laneQueue holds a lane's calls to one shard.
type laneQueue struct {
	running *Call
	waiting []*Call
	// unresolved is the number of a write that may still take effect although its
	// caller has given up; nil if there is none. It must be closed before the next
	// call runs.
	unresolved *number
}

// closingTimeout bounds one request that closes a number. If it fails and calls are
// waiting, the lane tries again.
const closingTimeout = 10 * time.Second

// enter puts a call into its lane, and starts it if it is the first.
func (r *Router) enter(now time.Time, c *Call) {
	l := c.Lane
	if l.queues == nil {
		l.queues = make(map[shardmap.ShardID]*laneQueue)
	}
	c.state = stateHeld
	if c.txn != nil {
		r.enterAll(now, c)
		return
	}
	c.place = c.shard
	if q := l.queue(c, c.shard); q.running == nil {
		r.next(now, l, c.shard, q)
	}
}

// queue puts a call into a shard's queue.
func (l *Lane) queue(c *Call, shard shardmap.ShardID) *laneQueue {
	q := l.queues[shard]
	if q == nil {
		q = &laneQueue{}
		l.queues[shard] = q
	}
	q.waiting = append(q.waiting, c)
	return q
}

// enterAll puts a transaction into the queues of all its shards. It starts when it is the first
// in each, and keeps its places until it ends. All queues have the lane's calls in the same
// order, so no two transactions wait for each other.
func (r *Router) enterAll(now time.Time, c *Call) {
	for _, p := range c.txn.parts {
		c.Lane.queue(c, p.shard())
	}
	r.nextAll(now, c)
}

// nextAll starts the next requests to the shards of a transaction, where none is running.
func (r *Router) nextAll(now time.Time, c *Call) {
	for _, p := range c.txn.parts {
		if q := c.Lane.queues[p.shard()]; q != nil && q.running == nil {
			r.next(now, c.Lane, p.shard(), q)
		}
	}
}

// leaveAll removes a transaction that has ended from the queues of all its shards. If it may
// still take effect, the queues of the home's shards close its number before the next request.
// In the other groups, the transaction's keys were locked before the Decide was sent. They stay
// locked until it has taken effect or never will, and whoever needs them waits there. So a home
// that is lost does not hold up the lane's other requests to groups that work.
func (r *Router) leaveAll(now time.Time, c *Call, f *Failure) {
	unresolved := f != nil && f.Possible && c.numbered
	for _, p := range c.txn.parts {
		if q := c.Lane.queues[p.shard()]; q != nil && q.running == c {
			q.running = nil
			if unresolved && c.txn.atHome(p) {
				q.unresolved = &c.number
			}
		}
	}
	r.nextAll(now, c)
}

// leave removes a call that has ended, and starts the next ones.
func (r *Router) leave(now time.Time, c *Call, f *Failure) {
	switch {
	case r.closing:
		return
	case c.txn != nil:
		r.leaveAll(now, c, f)
		return
	}
	q := c.Lane.queues[c.place]
	if q == nil || q.running != c {
		return // it was waiting; next skips it
	}
	q.running = nil
	switch {
	case f != nil && f.Possible && c.numbered:
		q.unresolved = &c.number
	case c.kind == kindOutcome && c.internal && closed(f):
		q.unresolved.finish()
		q.unresolved = nil
	}
	r.next(now, c.Lane, c.place, q)
}

// closed reports whether a request to close a number did so. An expired session has
// closed all its numbers.
func closed(f *Failure) bool {
	return f == nil || f.Reason == ReasonSessionExpired || f.Reason == ReasonInvalid
}

// next starts a lane's next request to a shard.
func (r *Router) next(now time.Time, l *Lane, shard shardmap.ShardID, q *laneQueue) {
	q.dropEnded()
	switch {
	case len(q.waiting) == 0 && q.unresolved == nil:
		delete(l.queues, shard)
		return
	case len(q.waiting) == 0:
		return // the next call to enter closes the number first
	case q.unresolved != nil:
		q.running = closeNumber(now, l, shard, *q.unresolved)
	default:
		calls := q.popMergeable()
		q.running = calls[0]
		if len(calls) > 1 {
			q.running = merge(calls)
		}
	}
	if t := q.running.txn; t != nil {
		t.places++
		if t.places < len(t.parts) {
			return // it has to be the first in other queues too
		}
	}
	if q.running.internal {
		r.timers.set(q.running, q.running.Deadline)
	}
	r.start(now, q.running)
}

// closeNumber makes the call that closes a number.
func closeNumber(now time.Time, l *Lane, place shardmap.ShardID, n number) *Call {
	w := n.id()
	return &Call{
		Request: &flotillav1.Request{
			Shard:   uint64(w.Shard),
			Outcome: &flotillav1.Outcome{ClientId: w.Client, BirthMs: w.BirthMS, Seq: w.Seq},
		},
		Deadline: now.Add(closingTimeout),
		Lane:     l,
		kind:     kindOutcome,
		shard:    n.shard,
		place:    place,
		internal: true,
		history:  history{last: causeNone},
	}
}

func (q *laneQueue) dropEnded() {
	q.waiting = slices.DeleteFunc(q.waiting, func(c *Call) bool { return c.state == stateDone })
}

// popMergeable removes the first waiting call and those behind it that can be merged with it.
func (q *laneQueue) popMergeable() []*Call {
	first, n := q.waiting[0], 1
	if len(q.waiting) > 1 && mergeable(first) { // otherwise its size does not matter, and a large transaction is in many queues
		var load mergeLoad
		for load.add(first); n < len(q.waiting) && load.fits(first, q.waiting[n]); n++ {
			load.add(q.waiting[n])
		}
	}
	calls := slices.Clone(q.waiting[:n])
	q.waiting = slices.Delete(q.waiting, 0, n)
	return calls
}

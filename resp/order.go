package resp

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// order batches the commands of a connection into requests, and decides when each request may be submitted. It has no
// lock and no clock, and submits nothing itself.
//
// Commands on the same key take effect in the order in which the client sent them, even if a group refuses a command in
// a frame. So a request waits for its predecessor on each of its shards. Later commands are merged into a waiting
// request, so that a long pipeline needs few requests. Commands that can wake other clients may be held back first; see
// wakeups.
//
// Small commands that need not wait share a request with other commands for the same group, regardless of their shards.
// So one read from the socket produces one request per group, encoded as a frame; see frames.go.
//
// There is no deadlock, because all shards have their requests in the same order.
type order struct {
	timeouts timeouts
	wakeups  wakeups
	// tails holds the last request of each shard that has any.
	tails map[shardmap.ShardID]tail
	// fresh lists the requests that wait only for the next call of startFresh.
	fresh []*request
	// open holds the unsubmitted requests that commands on other shards may still join.
	open map[frameKey]*request
	// crossing is the latest cross-shard request, until it completes.
	crossing *request
	// crossings counts the cross-shard requests so far.
	crossings uint64
	// ops is the number of operations that are queued or in flight.
	ops int
	// started is the number of requests that no longer wait for a predecessor.
	started int
	// spare holds completed requests for reuse.
	spare []*request
}

func newOrder(timeout time.Duration) order {
	return order{timeouts: timeouts{full: timeout}, tails: make(map[shardmap.ShardID]tail),
		open: make(map[frameKey]*request)}
}

// frameKey is what the commands in a frame have in common.
type frameKey struct {
	group      raft.GroupID
	write, run bool
}

// tail is the last request on a shard.
type tail struct {
	// request is nil if the shard has no request.
	request *request
	// index is the position of the shard in request.shards.
	index int
	// crossing is the value of order.crossings when a cross-shard request was last queued on the shard.
	crossing uint64
}

// extend queues r behind t and returns the new tail. It must be called once for each of r.shards, in order.
func (t tail) extend(r *request) tail {
	if t.request != nil {
		t.request.next[t.index] = r
		r.behind++
	}
	t.request = r
	t.index = len(r.next)
	r.next = append(r.next, nil)
	return t
}

// add merges a part into the last request on its shards if possible, and otherwise starts a new request. bytes is the
// size of the part plus that of its expected response.
func (o *order) add(part *part, bytes int, at arrival) {
	o.ops += 1 + len(part.more)
	part.wakeup = o.wakeups.of(part)
	if part.wakeup != "" || len(o.wakeups.held) > 0 {
		bulk := o.isBulk(at)
		part.wakeup = o.wakeups.now(part.wakeup, bulk)
		if o.wakeups.hold(held{part: *part, wakeup: part.wakeup, write: part.write, bytes: bytes, at: at}, bulk) {
			return
		}
	}
	o.admit(part, bytes, at)
}

// admit adds a part that waits for no earlier writes.
func (o *order) admit(part *part, bytes int, at arrival) {
	if len(part.also) > 0 {
		o.addCrossing(part, bytes, at)
		return
	}
	r := o.tails[part.shard].request
	idle := r == nil
	key := frameKey{part.group, part.write, part.run}
	if idle && part.group != 0 {
		r = o.open[key]
	}
	if r != nil && r.takes(part, bytes, idle) {
		r.add(part, bytes)
		r.latest = at.received
		if idle {
			r.shards = append(r.shards, part.shard)
			r.spread = true
			o.tails[part.shard] = tail{}.extend(r)
		}
		return
	}
	r = o.reuseRequest(part.write, part.run)
	r.wakeup = part.wakeup
	r.group = part.group
	r.framed = part.group != 0
	r.shards = append(r.shards, part.shard)
	r.add(part, bytes)
	o.enqueue(r, at)
	// Shards share a request only if none has timed out. Otherwise their remaining timeouts may differ.
	if idle && part.group != 0 && len(o.timeouts.lost) == 0 {
		o.open[key] = r
	}
}

// addCrossing adds a part with keys in several shards. It joins the last such request if that keeps the
// order in each shard, and makes no command wait for a group that it does not need.
func (o *order) addCrossing(part *part, bytes int, at arrival) {
	shards := append([]shardmap.ShardID{part.shard}, part.also...)
	r := o.crossing
	unsent := r != nil && r.behind > 0
	if joins := unsent && r.accepts(part, bytes) && o.mayJoin(r, shards, part.groups); !joins {
		r = newRequest(part.write, part.run)
		r.wakeup = part.wakeup
		r.shards = shards
		r.groups = part.groups
		r.add(part, bytes)
		o.enqueue(r, at)
		return
	}
	r.add(part, bytes)
	r.latest = at.received
	for _, shard := range shards {
		if o.tails[shard].crossing != o.crossings {
			r.shards = append(r.shards, shard)
			o.link(shard, r)
		}
	}
}

// addRequest adds a command that is a request of its own.
func (o *order) addRequest(r *request, at arrival) {
	o.ops += r.ops
	if r.wakeup != "" {
		o.wakeups.latest = latestWakeup{}
	}
	if r.wakeup != "" || len(o.wakeups.held) > 0 {
		bulk := o.isBulk(at)
		r.wakeup = o.wakeups.now(r.wakeup, bulk)
		if o.wakeups.hold(held{request: r, wakeup: r.wakeup, write: r.write, at: at}, bulk) {
			return
		}
	}
	o.enqueue(r, at)
}

// isBulk reports whether a command may skip waiting for other kinds of wake-ups. It may during a bulk load, or if a
// shard is down and each wait could be long.
func (o *order) isBulk(at arrival) bool {
	return o.ops >= bulkWakeupOps || o.timeouts.lostAfter(at.received) > 0
}

// release adds held commands that need not wait any longer, and appends the requests to submit now to ready.
func (o *order) release(ready []*request) []*request {
	before := len(o.fresh)
	for len(o.wakeups.held) > 0 {
		bulk := o.isBulk(o.wakeups.held[0].at)
		c, ok := o.wakeups.release(bulk)
		if !ok {
			break
		}
		if c.request != nil {
			c.request.wakeup = o.wakeups.now(c.wakeup, bulk)
			o.enqueue(c.request, c.at)
			continue
		}
		c.part.wakeup = o.wakeups.now(c.wakeup, bulk)
		o.admit(&c.part, c.bytes, c.at)
	}
	return o.startFrom(before, ready)
}

func (o *order) mayJoin(r *request, shards []shardmap.ShardID, groups []raft.GroupID) bool {
	for _, shard := range shards {
		if t := o.tails[shard]; t.crossing == o.crossings && t.request != r {
			// Other commands were queued on this shard after r.
			return false
		}
	}
	return len(groups) > 0 && !slices.ContainsFunc(groups, func(g raft.GroupID) bool { return !slices.Contains(r.groups, g) })
}

// enqueue makes a request the last one on its shards.
func (o *order) enqueue(r *request, at arrival) {
	r.since = at.counted()
	r.latest = at.received
	o.wakeups.made(r)
	r.req.Shard = uint64(r.shards[0])
	if r.crosses() {
		o.crossing = r
		o.crossings++
	}
	for _, shard := range r.shards {
		o.link(shard, r)
	}
	if r.behind == 0 {
		r.behind = 1
		o.fresh = append(o.fresh, r)
	}
}

func (o *order) link(shard shardmap.ShardID, r *request) {
	t := o.tails[shard].extend(r)
	if r.crosses() {
		t.crossing = o.crossings
	}
	o.tails[shard] = t
}

// startFresh appends to ready the requests that were created since the last call and have no predecessor.
func (o *order) startFresh(ready []*request) []*request {
	clear(o.open)
	return o.startFrom(0, ready)
}

func (o *order) startFrom(first int, ready []*request) []*request {
	for _, r := range o.fresh[first:] {
		ready = o.unblock(r, ready)
	}
	o.fresh = slices.Delete(o.fresh, first, len(o.fresh))
	return ready
}

// unblock removes one dependency of a request. If none is left, it appends the request to ready.
func (o *order) unblock(r *request, ready []*request) []*request {
	r.behind--
	if r.behind > 0 {
		return ready
	}
	o.started++
	r.left = o.timeouts.left(r.shards, r.crosses(), r.latest, o.ops >= bulkOps)
	if r.wakeup != "" {
		r.left = min(r.left, o.timeouts.leftForWakeup(r.latest))
	}
	return append(ready, r)
}

// remove removes a request that was answered, and appends the requests to submit now to ready.
func (o *order) remove(r *request, ready []*request) []*request {
	o.ops -= r.ops
	o.started--
	for i, next := range r.next {
		if next != nil {
			ready = o.unblock(next, ready)
		} else {
			delete(o.tails, r.shards[i])
		}
	}
	clear(r.next)
	if o.crossing == r {
		o.crossing = nil
	}
	o.wakeups.answered(r)
	return o.release(ready)
}

// replace splits a refused request into one request per command, or one per shard if it has only one command. It
// returns false if the request cannot be split.
//
// A refused request had no effect. It may have been refused only for its size or the size of its response.
func (o *order) replace(r *request, shards int) bool {
	r.unframe()
	if r.sealed || len(r.items) == 1 && !r.items[0].divisible() {
		return false
	}
	o.replaceBy(r, r.split(shards))
	return true
}

// replaceBy queues parts, which carry operations of r, between r and the requests that wait for r.
func (o *order) replaceBy(r *request, parts []*request) {
	waiting := slices.Clone(r.next)
	tails := make(map[shardmap.ShardID]tail, len(r.shards))
	for i, shard := range r.shards {
		tails[shard] = tail{r, i, o.tails[shard].crossing}
	}
	for _, one := range parts {
		o.ops += one.ops
		one.since = r.since
		one.latest = r.latest
		one.req.Shard = uint64(one.shards[0])
		o.wakeups.replaced(r, one)
		for _, shard := range one.shards {
			tails[shard] = tails[shard].extend(one)
		}
	}
	for i, shard := range r.shards {
		t := tails[shard]
		t.request.next[t.index] = waiting[i]
		if waiting[i] == nil {
			o.tails[shard] = t
		}
	}
}

// A connection keeps up to requestsKept requests for reuse, if their frames have at most frameBytesKept bytes.
const (
	requestsKept   = 16
	frameBytesKept = 4 << 10
)

// recycle keeps a completed frame request for reuse. The lane has copied the frame, so nothing refers to the request.
func (o *order) recycle(r *request) {
	if !r.framed || len(o.spare) == requestsKept || cap(r.req.Frame) > frameBytesKept {
		return
	}
	for key, open := range o.open {
		if open == r {
			delete(o.open, key)
		}
	}
	clear(r.items)
	o.spare = append(o.spare, r)
}

// reuseRequest is like newRequest, but uses a recycled request if there is one.
func (o *order) reuseRequest(write, run bool) *request {
	last := len(o.spare) - 1
	if last < 0 {
		r := newRequest(write, run)
		r.shards = r.shardSpace[:0]
		return r
	}
	r := o.spare[last]
	o.spare = o.spare[:last]
	encoded := r.req.Frame[:0]
	done := r.attempt.done
	*r = request{write: write, run: run, items: r.items[:0], shards: r.shards[:0], next: r.next[:0]}
	r.req.Frame = encoded
	r.req.Ops = r.opSpace[:0]
	r.attempt.done = done
	return r
}

// arrival says when the current commands of a connection have arrived.
type arrival struct {
	received time.Time
	// reached is when the reader began to process the commands, if they had been read ahead.
	reached time.Time
}

// counted returns the start time of the commands for latency statistics.
func (a *arrival) counted() time.Time {
	if a.reached.After(a.received) {
		return a.reached
	}
	return a.received
}

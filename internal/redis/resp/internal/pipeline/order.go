package pipeline

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// OpsMax is the number of operations in progress at which the caller must stop adding parts.
const OpsMax = 16 << 10

// Options configure a Pipeline.
type Options struct {
	// Timeout is the time that a request gets while the cluster is healthy.
	Timeout time.Duration
	// NewRequest allocates a request that is zero except for Owner. It lets the caller keep its own state of the
	// request in the same allocation.
	NewRequest func() *Request
	// ReserveLogged reserves memory for the response to a write that carries reads, which cannot be dropped and fetched
	// again. If it returns false, the reads travel separately.
	ReserveLogged func(bytes int) bool
	// AsRun returns a Run (a Redis command for the leader to execute) that does the same as the operations and conditions of
	// a part. It must not keep the slice.
	AsRun func(Shape, []*flotillav1.Op) *flotillav1.Op
}

// Pipeline batches the commands of a Redis connection into requests, and decides when each request may be submitted.
// Commands are added as parts: a part holds operations of one command. A Pipeline is not safe for concurrent use.
//
// A request waits for its predecessor on each of its shards. Later parts are merged into a waiting request, so that a
// long pipeline needs few requests. There is no deadlock, because all shards have their requests in the same order.
//
// Small parts that need not wait share a request, called a frame, with other parts for the same Raft group, regardless of
// their shards. So one read from the socket produces one frame per group.
//
// A wake-up is a command that can wake other clients, such as LPUSH. It is held outside the queues until earlier writes have
// ended; see wakeups.go. A crossing is a request with a command whose keys are in several shards.
type Pipeline struct {
	// Dropped holds the requests that wait for memory.
	Dropped DroppedQueue

	options  Options
	timeouts timeouts
	wakeups  wakeups
	roaming  roaming
	progress progress
	// tails holds the last request of each shard that has any.
	tails map[shardmap.ShardID]tail
	// awaitingFlush lists the requests that wait only for the next Flush.
	awaitingFlush []*Request
	// joinable holds the unsubmitted requests that parts on other shards may still join.
	joinable map[frameKey]*Request
	// lastCrossing is the latest cross-shard request, until it ends.
	lastCrossing *Request
	// crossingCount counts the cross-shard requests so far.
	crossingCount uint64
	ops           int
	started       int
	// spare holds requests for reuse.
	spare []*Request
}

// New returns an empty pipeline.
func New(options Options) *Pipeline {
	return &Pipeline{
		options:  options,
		timeouts: timeouts{fullTimeout: options.Timeout},
		tails:    make(map[shardmap.ShardID]tail),
		joinable: make(map[frameKey]*Request),
	}
}

// Ops returns the number of operations that have been added and have not ended.
func (p *Pipeline) Ops() int { return p.ops }

// StartedCount returns the number of requests that no longer wait for a predecessor and have not ended. It includes those
// in p.Dropped.
func (p *Pipeline) StartedCount() int { return p.started }

// frameKey is what the parts in a frame have in common.
type frameKey struct {
	group             raft.GroupID
	write, run, trial bool
}

// tail is the last request on a shard.
type tail struct {
	// request is nil if the shard has no request.
	request *Request
	// index is the position of the shard in request.Shards.
	index int
	// crossingNumber is the value of Pipeline.crossingCount when a cross-shard request was last queued on the shard.
	crossingNumber uint64
}

// extend queues r behind t and returns the new tail. It must be called once for each of r.Shards, in order.
func (t tail) extend(r *Request) tail {
	if t.request != nil {
		t.request.next[t.index] = r
		r.blockers++
	}
	t.request = r
	t.index = len(r.next)
	r.next = append(r.next, nil)
	return t
}

// Add queues a part, for which MustWait must be false. Afterwards the caller may reuse the Part. It may reuse the part's
// operations only if Add has set part.Copied.
func (p *Pipeline) Add(part *Part, arrival Arrival) {
	part.Wakeup = p.wakeups.kindOf(part)
	number := p.beginCommand(part, part.Ops())
	if !p.hold(part, nil /* transaction */, arrival) {
		p.merge(part, number, arrival)
	}
}

// AddTransaction queues a request from NewTransaction. It must have at least one part. shards lists the shards of all
// its keys in ascending order. For wakeup and roams, see Part.
func (p *Pipeline) AddTransaction(r *Request, shards []shardmap.ShardID, wakeup, roams string, arrival Arrival) {
	whole := Part{Shard: shards[0], OtherShards: shards[1:], IsWrite: r.IsWrite, Wakeup: wakeup, Roams: roams, MayPublish: r.mayPublish}
	number := p.beginCommand(&whole, r.Ops)
	for i := range r.items {
		r.items[i].number = number
	}
	r.Shards = shards
	r.staysApart = r.staysApart || len(r.Message.Compares) > 0
	r.isWakeup = wakeup != ""
	if r.isWakeup {
		p.wakeups.key = nil
	}
	if !p.hold(&whole, r, arrival) {
		p.enqueue(r, arrival)
	}
}

// beginCommand counts a part or a transaction, and returns its number.
func (p *Pipeline) beginCommand(part *Part, ops int) uint64 {
	p.roaming.record(part, p.progress.last()+1)
	c := classWrite
	switch {
	case part.Wakeup != "":
		c = classWakeup
	case !part.IsWrite:
		return p.begin(classRead, ops)
	}
	number := p.begin(c, ops)
	p.wakeups.recordWrite(part, number)
	return number
}

func (p *Pipeline) begin(c class, ops int) (number uint64) {
	number = p.progress.begin(c, ops)
	p.ops += ops
	if p.ops >= bulkWakeupOps {
		p.wakeups.lastInBulk = number
	}
	return number
}

// Flush appends to out.ToSubmit the requests that were created since the last Flush and have no predecessor.
func (p *Pipeline) Flush(out *Output) {
	firstReady := len(out.ToSubmit)
	p.releaseHeld() // A bulk load may have begun.
	p.wakeups.gather()
	clear(p.joinable)
	p.startAwaiting(0, out)
	p.combineAll(out.ToSubmit[firstReady:])
}

// merge adds a part to the last request on its shards if possible, and otherwise to a new request.
func (p *Pipeline) merge(part *Part, number uint64, arrival Arrival) {
	if len(part.OtherShards) > 0 {
		p.mergeCrossing(part, number, arrival)
		return
	}
	r := p.tails[part.Shard].request
	isShardIdle := r == nil
	key := frameKey{part.FrameGroup, part.IsWrite, part.IsRun, part.IsTrial}
	if isShardIdle && part.FrameGroup != 0 {
		r = p.joinable[key]
	}
	if r != nil && r.acceptsSingleShard(part, isShardIdle) {
		r.add(part, number)
		r.lastArrivedAt = arrival.ReceivedAt
		if isShardIdle {
			r.Shards = append(r.Shards, part.Shard)
			r.spread = true
			p.tails[part.Shard] = tail{}.extend(r)
		}
		return
	}
	r = p.reuseRequest(part.travelsAsWrite(), part.IsRun)
	r.isWakeup = part.Wakeup != ""
	r.group = part.FrameGroup
	r.framed = part.FrameGroup != 0
	r.Shards = append(r.Shards, part.Shard)
	r.add(part, number)
	p.enqueue(r, arrival)
	// Shards share a request only if none has timed out. Otherwise their remaining timeouts may differ.
	if isShardIdle && part.FrameGroup != 0 && len(p.timeouts.lastTimeouts) == 0 {
		p.joinable[key] = r
	}
}

// mergeCrossing is merge for a part with keys in several shards. The part joins the last cross-shard request if that
// keeps the order in each shard, and makes no command wait for a group that it does not need.
func (p *Pipeline) mergeCrossing(part *Part, number uint64, arrival Arrival) {
	shards := append([]shardmap.ShardID{part.Shard}, part.OtherShards...)
	r := p.lastCrossing
	isUnsent := r != nil && r.blockers > 0
	if canJoin := isUnsent && r.accepts(part) && p.mayJoin(r, shards, part.Groups); !canJoin {
		r = p.newRequest(part.travelsAsWrite(), part.IsRun)
		r.isWakeup = part.Wakeup != ""
		r.Shards = shards
		r.groups = part.Groups
		r.add(part, number)
		p.enqueue(r, arrival)
		return
	}
	r.add(part, number)
	r.lastArrivedAt = arrival.ReceivedAt
	for _, shard := range shards {
		if p.tails[shard].crossingNumber != p.crossingCount {
			r.Shards = append(r.Shards, shard)
			p.link(shard, r)
		}
	}
}

// mayJoin reports whether a part on the given shards and groups may join r, the last cross-shard request.
func (p *Pipeline) mayJoin(r *Request, shards []shardmap.ShardID, groups []raft.GroupID) bool {
	for _, shard := range shards {
		if t := p.tails[shard]; t.crossingNumber == p.crossingCount && t.request != r {
			// Other commands were queued on this shard after r.
			return false
		}
	}
	return len(groups) > 0 && !slices.ContainsFunc(groups, func(g raft.GroupID) bool { return !slices.Contains(r.groups, g) })
}

// enqueue makes a request the last one on its shards.
func (p *Pipeline) enqueue(r *Request, arrival Arrival) {
	r.ArrivedAt = arrival.Start()
	r.lastArrivedAt = arrival.ReceivedAt
	r.Message.Shard = uint64(r.Shards[0])
	if r.isCrossShard() {
		p.lastCrossing = r
		p.crossingCount++
	}
	for _, shard := range r.Shards {
		p.link(shard, r)
	}
	if r.blockers == 0 {
		r.blockers = 1
		p.awaitingFlush = append(p.awaitingFlush, r)
	}
}

// link appends a request to the queue of a shard.
func (p *Pipeline) link(shard shardmap.ShardID, r *Request) {
	t := p.tails[shard].extend(r)
	if r.isCrossShard() {
		t.crossingNumber = p.crossingCount
	}
	p.tails[shard] = t
}

// startAwaiting starts the requests in p.awaitingFlush[first:].
func (p *Pipeline) startAwaiting(first int, out *Output) {
	for _, r := range p.awaitingFlush[first:] {
		p.unblock(r, out)
	}
	p.awaitingFlush = slices.Delete(p.awaitingFlush, first, len(p.awaitingFlush))
}

// unblock removes one dependency of a request. If none is left, the request starts, unless it is in flight already.
func (p *Pipeline) unblock(r *Request, out *Output) {
	r.blockers--
	if r.blockers > 0 {
		return
	}
	p.started++
	if !r.isCarried {
		p.start(r, out)
	}
}

// timeoutOf returns the timeout that a request gets if it starts now.
func (p *Pipeline) timeoutOf(r *Request) time.Duration {
	timeout := p.timeouts.timeLeft(r.Shards, r.isCrossShard(), r.lastArrivedAt, p.ops >= bulkOps)
	if r.timeLeft > 0 {
		timeout = min(timeout, r.timeLeft)
	}
	if r.isWakeup {
		return min(timeout, p.timeouts.leftForWakeup(r.lastArrivedAt))
	}
	return timeout
}

// start submits a request, or makes it wait for memory.
func (p *Pipeline) start(r *Request, out *Output) {
	r.Timeout = p.timeoutOf(r)
	if r.DroppedBytes > 0 {
		p.Dropped.add(r)
	} else {
		out.ToSubmit = append(out.ToSubmit, r)
	}
}

// remove takes a request that has ended out of its queues, and starts the requests that waited only for it.
func (p *Pipeline) remove(r *Request, out *Output) {
	p.ops -= r.Ops
	p.started--
	for i, next := range r.next {
		if next != nil {
			p.unblock(next, out)
		} else {
			delete(p.tails, r.Shards[i])
		}
	}
	clear(r.next)
	if p.lastCrossing == r {
		p.lastCrossing = nil
	}
}

// finishStep follows the end of commands. It starts the held commands that have waited for them, without waiting for the
// next Flush. firstReady is the length that out.ToSubmit had before the step.
func (p *Pipeline) finishStep(firstReady int, out *Output) {
	firstNew := len(p.awaitingFlush)
	p.releaseHeld()
	p.startAwaiting(firstNew, out)
	p.combineAll(out.ToSubmit[firstReady:])
}

func (p *Pipeline) combineAll(ready []*Request) {
	for i, r := range ready {
		r = p.combine(r)
		r.inviteBatchOffer()
		r.Message.Shared = r.isCrossShard() && r.IsWrite && !r.IsRun
		ready[i] = r
	}
}

package pipeline

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Limits of a merged request. A write becomes part of a log entry, so its limit is lower than that of a read.
const (
	mergeOpsMax        = 1 << 10
	mergeWriteBytesMax = 1 << 20
	mergeReadBytesMax  = 4 << 20
	// MergeRunBytesMax is the limit for commands that change collections. A small element can change a stored page of 2 KiB.
	MergeRunBytesMax = 64 << 10
	// mergeSourceBytesMax limits the total size of script sources. Each call carries its own copy.
	mergeSourceBytesMax = 2 << 20
)

// Request is a batch of parts (the operations of Redis commands) that is submitted to the cluster as one message. It is
// either a frame, which holds small commands for one Raft group as bytes, or a list of operations. The caller may set
// options of Message, such as its timeout. It must not change the other fields, unless their comments say so.
type Request struct {
	Message flotillav1.Request
	// Owner belongs to the caller; see Options.NewRequest.
	Owner any

	Shards  []shardmap.ShardID
	IsWrite bool
	// IsRun is true if all operations are Runs, which are Redis commands that the leader executes.
	IsRun bool
	Size
	// DroppedBytes is the size of a response that was dropped for lack of memory, or 0 if none was dropped.
	DroppedBytes int
	// LoggedBytes is what Options.ReserveLogged has reserved for the response, or 0. The caller limits the response to
	// that size, releases the reservation, and may then clear the field.
	LoggedBytes int
	// Timeout is set when the request becomes ready. If it is 0, the caller must answer with a failure instead of
	// submitting the request.
	Timeout time.Duration
	// ArrivedAt is when the first part arrived.
	ArrivedAt time.Time

	// lastArrivedAt is when the last part arrived.
	lastArrivedAt time.Time
	items         []item
	state         requestState
	merging
	links
	combining
	// isWakeup is true if the parts are commands that can wake other clients, such as LPUSH.
	isWakeup bool
	// hasTrials is true if a part is a script that may write, but is first tried as a read.
	hasTrials bool
	// mayPublish is true for a transaction with a part that may publish.
	mayPublish bool

	// inline backs the slices of a short request, so that they need no allocations.
	inline struct {
		shards [inlinePartsMax]shardmap.ShardID
		next   [inlinePartsMax]*Request
		items  [inlinePartsMax]item
		ops    [inlinePartsMax]*flotillav1.Op
	}
}

// inlinePartsMax is how many parts a request has room for without further allocations.
const inlinePartsMax = 4

// Size holds the totals of Ops, Bytes and SourceBytes over all parts of a request.
type Size struct{ Ops, Bytes, SourceBytes int }

// merging holds the fields that decide which further parts may join a request.
type merging struct {
	// groups lists the groups of the shards. It is set only if other cross-shard parts may join.
	groups []raft.GroupID
	// group is the common group of all parts. If it is 0, parts on other shards cannot join.
	group raft.GroupID
	// spread is true if the request combines single-shard parts on different shards.
	spread bool
	// framed is true if the parts are encoded in Message.Frame.
	framed bool
	// sealed is true if no other parts may join, and the request must not be split.
	sealed bool
}

// links holds a request's position in the queues of its shards.
type links struct {
	// next[i] is the request that waits for this one on Shards[i], or nil.
	next []*Request
	// blockers is the number of shards on which the request has a predecessor, plus 1 while it is in Pipeline.awaitingFlush.
	blockers int
}

// requestState says what is known of the effect of a request.
type requestState uint8

const (
	requestOpen requestState = iota
	// requestEnded means that the request has failed, or that other requests have replaced it.
	requestEnded
	// requestApplied means that the request has ended and taken effect.
	requestApplied
)

// item is what a request remembers of one of its parts.
type item struct {
	target Target
	// shard is the lowest shard of the part's keys.
	shard shardmap.ShardID
	// number is the part's sequence number in the pipeline.
	number uint64
	// first is the index of the part's first operation in the request.
	first int32
	ops   int32
	// valueBytes is the estimated size of each value.
	valueBytes int32
	isTrial    bool
	// mustWrite is true for a trial that has ended early.
	mustWrite bool
}

// Ended reports whether the request has ended. A request whose response was dropped has not.
func (r *Request) Ended() bool { return r.state != requestOpen }

// Applied reports whether the request has ended and taken effect.
func (r *Request) Applied() bool { return r.state == requestApplied }

// IsFrame reports whether the request is a frame.
func (r *Request) IsFrame() bool { return r.framed }

// PartCount returns the number of parts in the request.
func (r *Request) PartCount() int { return len(r.items) }

// Slot returns the Target.Slot of part i.
func (r *Request) Slot(i int) any { return r.items[i].target.Slot }

// IsSingleCommand reports whether all parts of the request belong to one command. Parts are in the order of their
// commands, so it compares only the first and the last.
func (r *Request) IsSingleCommand() bool { return r.Slot(0) == r.Slot(len(r.items)-1) }

// ValueBytes returns the estimated size of all values in the response.
func (r *Request) ValueBytes() (bytes int) {
	for i := range r.items {
		bytes += int(r.items[i].valueBytes) * int(r.items[i].ops)
	}
	return bytes
}

// isCrossShard reports whether a single part of the request may have keys in several shards.
func (r *Request) isCrossShard() bool { return len(r.Shards) > 1 && !r.spread }

// queueOf returns a shard that is the same for the items that must keep their order.
func (r *Request) queueOf(it *item) shardmap.ShardID {
	if r.spread {
		return it.shard
	}
	return r.Shards[0]
}

// opsOf returns the operations of an item. The request must not be a frame.
func (r *Request) opsOf(it *item) []*flotillav1.Op { return r.Message.Ops[it.first : it.first+it.ops] }

// accepts reports whether a part on the same shards may join. Reads and writes are not merged, because a read in a
// write request would go through the log. Runs are never merged with other operations. combine.go makes up for both.
func (r *Request) accepts(part *Part) bool {
	limit := mergeReadBytesMax
	switch {
	case r.MayWrite() && r.IsRun:
		limit = MergeRunBytesMax
	case r.IsWrite:
		limit = mergeWriteBytesMax
	}
	sameKind := r.MayWrite() == part.IsWrite && r.hasTrials == part.IsTrial && r.IsRun == part.IsRun && r.isWakeup == (part.Wakeup != "")
	fitsFrame := r.framed && part.FrameGroup != 0 && len(r.Message.Frame) <= frame.BytesMax/2
	fitsForm := !r.framed || fitsFrame
	return sameKind && fitsForm && !r.sealed && !r.isCarried && part.Compares == nil && r.Ops+part.Ops() <= mergeOpsMax &&
		r.Bytes+part.Bytes <= limit && r.SourceBytes+part.SourceBytes <= mergeSourceBytesMax
}

// acceptsSingleShard reports whether a single-shard part may join the request. addsShard is true if the part would add
// a shard.
func (r *Request) acceptsSingleShard(part *Part, addsShard bool) bool {
	if addsShard || r.spread {
		return r.blockers > 0 && part.FrameGroup != 0 && part.FrameGroup == r.group && r.accepts(part)
	}
	return r.blockers > 0 && len(r.Shards) == 1 && r.accepts(part)
}

// add appends a part that has the given sequence number.
func (r *Request) add(part *Part, number uint64) {
	if part.FrameGroup != r.group {
		r.group = 0
	}
	if r.framed {
		r.encode(part)
	} else {
		r.Message.Ops = part.appendOps(r.Message.Ops)
	}
	// Fill the item in place, to save a copy on the hot path.
	r.items = append(r.items, item{})
	it := &r.items[len(r.items)-1]
	it.target = part.Target
	it.shard = part.Shard
	it.number = number
	it.first = int32(r.Ops)
	it.ops = int32(part.Ops())
	it.valueBytes = int32(part.ValueBytes)
	it.isTrial = part.IsTrial
	r.hasTrials = r.hasTrials || part.IsTrial
	r.staysApart = r.staysApart || part.StaysApart
	r.Ops += part.Ops()
	r.Bytes += part.Bytes
	r.SourceBytes += part.SourceBytes
	if part.Compares != nil {
		r.Message.Compares = part.Compares
		r.sealed = true
	}
}

// encode appends a part to the request's frame.
func (r *Request) encode(part *Part) {
	var buf [frame.OpsMax]*flotillav1.Op
	r.Message.Frame = wire.AppendCommand(r.Message.Frame, r.headFor(part.Shard), part.appendOps(buf[:0])...)
	part.Copied = true
}

// headFor returns the head of a command in the request's frame.
func (r *Request) headFor(shard shardmap.ShardID) frame.Head {
	head := frame.Head{Shard: uint32(shard), HasSameCaller: true}
	if r.IsWrite {
		head.Kind = frame.Writes
	}
	if r.IsRun {
		head.Kind |= frame.Programs
	}
	return head
}

// decodedOps returns the operations of a request in either form. They share its memory.
func (r *Request) decodedOps() []*flotillav1.Op {
	ops := r.Message.Ops
	for _, command := range frame.Commands(r.Message.Frame) {
		ops, _ = wire.AppendOps(ops, command)
	}
	return ops
}

// unframe turns a frame into a request with operations.
func (r *Request) unframe() {
	r.Message.Ops = r.decodedOps()
	r.Message.Frame = nil
	r.Message.Spread = r.spread
	r.framed = false
}

// NewTransaction returns an empty request for parts that take effect together. The caller appends the parts, may add
// Message.Compares, and then calls AddTransaction. isRun is true if all operations will be Runs.
//
// NewTransaction does not change the pipeline, so it may be called concurrently with other methods.
func (p *Pipeline) NewTransaction(isRun bool) *Request {
	r := p.newRequest(false /* isWrite */, isRun)
	r.sealed = true
	return r
}

// Append adds a part to a request from NewTransaction.
func (r *Request) Append(part *Part) {
	r.IsWrite = r.IsWrite || part.IsWrite
	r.mayPublish = r.mayPublish || part.MayPublish
	r.add(part, 0 /* number */)
}

func (p *Pipeline) newRequest(isWrite, isRun bool) *Request {
	r := p.options.NewRequest()
	r.IsWrite = isWrite
	r.IsRun = isRun
	r.Shards = r.inline.shards[:0]
	r.items = r.inline.items[:0]
	r.next = r.inline.next[:0]
	r.Message.Ops = r.inline.ops[:0]
	return r
}

// A pipeline keeps up to requestsKept requests for reuse, if their frames have at most frameBytesKept bytes.
const (
	requestsKept   = 16
	frameBytesKept = 4 << 10
)

// recycle keeps a frame that has been applied for reuse. The lane has copied its bytes, so nothing refers to it.
func (p *Pipeline) recycle(r *Request) {
	if !r.framed || !r.Applied() || len(p.spare) == requestsKept || cap(r.Message.Frame) > frameBytesKept {
		return
	}
	for key, joinable := range p.joinable {
		if joinable == r {
			delete(p.joinable, key)
		}
	}
	clear(r.items)
	clear(r.inline.ops[:])
	r.members = nil
	p.spare = append(p.spare, r)
}

// reuseRequest is like newRequest, but uses a recycled request if there is one.
func (p *Pipeline) reuseRequest(isWrite, isRun bool) *Request {
	last := len(p.spare) - 1
	if last < 0 {
		return p.newRequest(isWrite, isRun)
	}
	r := p.spare[last]
	p.spare = p.spare[:last]
	encoded := r.Message.Frame[:0]
	*r = Request{Owner: r.Owner, IsWrite: isWrite, IsRun: isRun, Shards: r.Shards[:0], items: r.items[:0], links: links{next: r.next[:0]}}
	r.Message.Frame = encoded
	r.Message.Ops = r.inline.ops[:0]
	return r
}

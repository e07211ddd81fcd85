package resp

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Limits of a merged request. A write becomes part of a log entry, so its limit is lower than that of a read.
const (
	mergeOpsMax        = 1 << 10
	mergeWriteBytesMax = 1 << 20
	mergeReadBytesMax  = 4 << 20
	// mergeRunBytesMax is for commands that change collections. A small element can change a page of 2 KiB.
	mergeRunBytesMax = 64 << 10
	// mergeSourceBytesMax limits the total size of script sources. Each call carries its own copy.
	mergeSourceBytesMax = 2 << 20
)

// part holds operations of a command that take effect together.
type part struct {
	shard shardmap.ShardID
	// also lists the other shards, if the keys span several.
	also []shardmap.ShardID
	// groups lists the groups of all those shards. If it is nil, a cross-shard part gets its own request.
	groups []raft.GroupID
	// group is the group that serves shard, or 0 if the part must not go into a frame.
	group raft.GroupID
	write bool
	// run is true if the operation is a Run.
	run bool
	// wakeup is the kind of wake-up, or "" if the part wakes no other client. Wake-ups of the same kind need not wait
	// for each other; see wakeups.go.
	wakeup string
	// bytes is the approximate size in a request, excluding source.
	bytes int
	// source is the size of the script's source, if there is one.
	source int
	item   item
	op     *flotillav1.Op
	// more holds the operations after op. It is usually empty.
	more []*flotillav1.Op
	// compares are conditions that must all hold for the part to take effect.
	compares []*flotillav1.Compare
	// copied is true if the operations were encoded into a frame, so that they can be reused.
	copied bool
}

// item says where the results of a part go.
type item struct {
	slot *slot
	// dst points to slot.reply or to one of its elements.
	dst *reply.Reply
	// index is the position of the first result in dst.List.
	index int32
	shape shape
	// first is the index of the part's first operation in the request.
	first int32
	// n is the number of operations.
	n int32
	// guess is the estimated size of each value.
	guess int32
	// shard is the lowest shard among the part's keys.
	shard shardmap.ShardID
}

// request is a batch of commands that is submitted to the lane as one flotillav1.Request.
type request struct {
	shards []shardmap.ShardID
	// groups lists the groups of the shards. It is set only if other cross-shard parts may join.
	groups []raft.GroupID
	// group is the common group of all commands. If it is 0, commands on other shards cannot join.
	group raft.GroupID
	// spread is true if the request combines single-shard commands on different shards.
	spread bool
	// framed is true if the commands are encoded in req.Frame.
	framed bool
	// ops is the total number of operations.
	ops int
	// next[i] is the request that waits for this one on shards[i], or nil.
	next []*request
	// behind is the number of shards on which the request has a predecessor, plus 1 while it is in order.fresh.
	behind int
	write  bool
	// run is true if all operations are Runs.
	run    bool
	wakeup string
	// place is the request's position in the order of writes. It is nil for reads and wake-ups.
	place *openWrite
	// sealed is true if no other commands may be merged into the request.
	sealed bool
	bytes  int
	// source is the total size of the script sources.
	source int
	// since is when the first command arrived.
	since time.Time
	// latest is when the last command arrived.
	latest time.Time
	// left is the timeout. It is set when the request is ready to be submitted.
	left  time.Duration
	items []item
	req   flotillav1.Request
	sending

	shardSpace [requestSpace]shardmap.ShardID
	nextSpace  [requestSpace]*request
	itemSpace  [requestSpace]item
	opSpace    [requestSpace]*flotillav1.Op
}

// requestSpace is how many commands a request has room for without further allocations.
const requestSpace = 4

// crosses reports whether a single command in the request may have keys in several shards.
func (r *request) crosses() bool { return len(r.shards) > 1 && !r.spread }

// first is the slot of the request's earliest command.
func (r *request) first() *slot { return r.items[0].slot }

// single reports whether a request has only one command.
func (r *request) single() bool { return r.first() == r.items[len(r.items)-1].slot }

// guessed returns the estimated size of the values in the response.
func (r *request) guessed() (bytes int) {
	for i := range r.items {
		bytes += int(r.items[i].guess) * int(r.items[i].n)
	}
	return bytes
}

// sending is the state of a request after order has released it.
type sending struct {
	pipe    *pipe
	attempt attempt
	// delayed is the time from the first command's arrival to the submit.
	delayed time.Duration
	state   requestState
	// need is the size of a response that was dropped for lack of memory. promise is the memory for the retry.
	need    int
	promise *admit.Promise
	// offer is the response size limit from pool.offer, for a request without a promise.
	offer int
}

// requestState says what is known of the effect of a request.
type requestState uint8

const (
	requestOpen requestState = iota
	requestAnswered
	// requestApplied means that the request has completed and taken effect.
	requestApplied
)

func newRequest(write, run bool) *request {
	r := &request{write: write, run: run}
	r.items = r.itemSpace[:0]
	r.next = r.nextSpace[:0]
	r.req.Ops = r.opSpace[:0]
	return r
}

// accepts reports whether a part of the same shards may join. Reads and writes are not merged, because a
// read in a write request would go through the log. Runs are never together with other operations.
func (r *request) accepts(part *part, bytes int) bool {
	limit := mergeReadBytesMax
	switch {
	case r.write && r.run:
		limit = mergeRunBytesMax
	case r.write:
		limit = mergeWriteBytesMax
	}
	return !r.sealed && r.write == part.write && r.run == part.run && r.wakeup == part.wakeup && part.compares == nil &&
		r.ops+1+len(part.more) <= mergeOpsMax && r.bytes+bytes <= limit && len(r.req.Frame) <= frame.BytesMax/2 &&
		r.source+part.source <= mergeSourceBytesMax
}

func (r *request) add(part *part, bytes int) {
	it := part.item
	it.first = int32(r.ops)
	it.n = int32(1 + len(part.more))
	if part.group != r.group {
		r.group = 0
	}
	if part.group == 0 {
		r.unframe()
	}
	if r.framed {
		r.encode(part)
	} else {
		r.req.Ops = append(append(r.req.Ops, part.op), part.more...)
	}
	r.items = append(r.items, it)
	r.ops += int(it.n)
	r.bytes += bytes
	r.source += part.source
	if part.compares != nil {
		r.req.Compares = part.compares
		r.sealed = true
	}
}

// takes reports whether a single-shard part may join the request. further is true if the part would add a new shard.
func (r *request) takes(part *part, bytes int, further bool) bool {
	if further || r.spread {
		return r.behind > 0 && part.group != 0 && part.group == r.group && r.accepts(part, bytes)
	}
	return r.behind > 0 && len(r.shards) == 1 && r.accepts(part, bytes)
}

// distinct returns the shards in ascending order, each once. It changes the slice.
func distinct(shards []shardmap.ShardID) []shardmap.ShardID {
	slices.Sort(shards)
	return slices.Compact(shards)
}

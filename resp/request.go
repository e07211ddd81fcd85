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
	// mergeSourceBytesMax is for the sources of scripts. Each call has its own.
	mergeSourceBytesMax = 2 << 20
)

// part holds operations of a command that take effect together.
type part struct {
	shard    shardmap.ShardID
	also     []shardmap.ShardID // further shards, if the keys lie in several
	groups   []raft.GroupID     // of all these shards; not set if the part must be a request of its own
	group    raft.GroupID       // of shard; not set if the part must not be in a frame
	write    bool
	run      bool   // the operation is a Run
	wakeup   string // what it tells others, "" for nothing; equal for commands that need not wait for each other
	bytes    int    // approximate size in a request, without source
	source   int    // size of a script
	item     item
	op       *flotillav1.Op
	more     []*flotillav1.Op      // operations after the first; mostly none
	compares []*flotillav1.Compare // if one does not hold, the part has no effect
	copied   bool                  // into a frame, so that nothing refers to its operations
}

// item says where the results of a part go.
type item struct {
	slot  *slot
	dst   *reply.Reply // inside slot.reply
	index int32        // in dst.List
	shape shape
	first int32            // index of the first operation in the request
	n     int32            // number of operations
	guess int32            // estimated size of the value
	shard shardmap.ShardID // the lowest of its keys
}

// request is a request and the commands in it.
type request struct {
	shards []shardmap.ShardID
	groups []raft.GroupID // of these shards, if other parts with keys in several shards may join
	group  raft.GroupID   // of all its commands, if they may have several shards
	spread bool           // they have
	framed bool           // they are in req.Frame
	ops    int            // of all commands
	next   []*request     // for each of shards, the request that waits for this one; nil if none does
	behind int            // shards on which it waits, plus 1 while it is in order.fresh
	write  bool
	run    bool // all operations are Runs
	wakeup string
	place  *openWrite // among those that write and are no wake-ups
	sealed bool       // must not be merged with other commands
	bytes  int
	source int           // size of its scripts
	since  time.Time     // when the first command arrived
	latest time.Time     // when the last one did
	left   time.Duration // how long it may take, once it waits no more
	items  []item
	req    flotillav1.Request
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

// guessed returns the estimated size of the values in the answer.
func (r *request) guessed() (bytes int) {
	for i := range r.items {
		bytes += int(r.items[i].guess) * int(r.items[i].n)
	}
	return bytes
}

// sending is what happens to a request after order has released it.
type sending struct {
	pipe    *pipe
	attempt attempt
	delayed time.Duration // from since until it was submitted
	state   requestState
	// need is the size of the answer that was dropped, and promise is the memory for reading it again.
	need    int
	promise *admit.Promise
	// offer is what the pool has offered to a read without a promise.
	offer int
}

// requestState says what is known of the effect of a request.
type requestState uint8

const (
	requestOpen requestState = iota
	requestAnswered
	requestApplied // answered, and it has taken effect
)

func newRequest(write, run bool) *request {
	r := &request{write: write, run: run}
	r.items, r.next = r.itemSpace[:0], r.nextSpace[:0]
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
	it.first, it.n = int32(r.ops), int32(1+len(part.more))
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
	r.items, r.ops = append(r.items, it), r.ops+int(it.n)
	r.bytes += bytes
	r.source += part.source
	if part.compares != nil {
		r.req.Compares, r.sealed = part.compares, true
	}
}

// takes reports whether a part of one shard may join a request. further means that the request does not have that shard yet.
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

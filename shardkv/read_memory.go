package shardkv

import (
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// The size of a response is known only after the read has run. A response that does not fit
// is dropped:
//
//	it exceeds Request.reply_bytes   BUSY with need_bytes. The caller reserves memory, and retries.
//	a client of this port            The read waits for a reservation, and runs again.
//	a client of another node         BUSY, but only if this node is short of memory.
//
// A frame never waits. Commands that do not fit are refused, and the client sends them
// again individually.

// smallMessageBytes is the size up to which a message or a response needs no reservation,
// because it takes about as much memory as its call. The limits of the stream bound that
// memory.
const smallMessageBytes = 1 << 10

// replyRoom describes the memory that is available for the response to a read.
type replyRoom struct {
	// limit is Request.reply_bytes.
	limit int
	// promised is the response size for which the read has reserved memory.
	promised int
	// earlier is the size of the results in earlier shards of the read.
	earlier int
}

func (r *replyRoom) exceedsLimit(length int) bool { return r.limit > 0 && length > r.limit }

// Fits implements machine.Room.
func (r *read) Fits(length int) bool { return r.fits(r.room.earlier + length) }

// MayAssemble implements machine.Room. Assembling a large value takes milliseconds, so a
// client's read needs a processor for it.
func (r *read) MayAssemble(length int) bool {
	return (r.detached.long || r.call.owner == 0 || length <= batchBytesMax) && r.Fits(length)
}

func (r *read) fits(length int) bool {
	switch c := r.call; {
	case r.room.exceedsLimit(length):
		return false
	case length <= max(smallMessageBytes, r.room.promised):
		return true
	case c.from.isClient():
		return c.from.fits(length)
	default:
		return !c.lacksMemoryFor(length)
	}
}

// reply answers the read with its results, if there is memory for them.
func (r *read) reply(w *flotillav1.Response) {
	switch length := responseSize(w); {
	case w.Code != flotillav1.Code_OK || r.fits(length):
	case r.frame == nil:
		r.lacksRoom(length)
		return
	case r.room.exceedsLimit(length):
		w.Frame = frame.Shorten(w.Frame, r.room.limit)
	default:
		w.Frame = frame.Shorten(w.Frame, min(r.call.from.client.Allowance(), admit.Small))
	}
	r.call.answer(w)
}

// fail handles an error of a read's query.
func (r *read) fail(shard shardmap.ShardID, err error) {
	if length, lacks := errors.AsType[machine.NoRoom](err); lacks {
		r.lacksRoom(int(length))
		return
	}
	r.call.answer(r.group.readFailed(shard, err))
}

// lacksRoom retries or refuses a read whose response did not fit.
func (r *read) lacksRoom(length int) {
	switch c := r.call; {
	case r.room.exceedsLimit(length):
		c.answer(needsRoom(length))
	case c.from.isClient():
		r.detached.long = true
		r.detach(needs{reply: length})
	case !r.detached.long && !c.lacksMemoryFor(length):
		r.detached.long = true
		r.detach(needs{})
	default:
		c.answer(c.refuseForMemory())
	}
}

// limitRun replaces the response to a read that has run in a batch with a refusal, if it
// does not fit. Such a read cannot wait.
func (r *read) limitRun(w *flotillav1.Response) *flotillav1.Response {
	switch length := responseSize(w); {
	case w.Code != flotillav1.Code_OK:
	case r.room.exceedsLimit(length):
		return needsRoom(length)
	case r.call.lacksMemoryFor(length):
		return r.call.refuseForMemory()
	}
	return w
}

func needsRoom(length int) *flotillav1.Response {
	w := busy("the caller has no room for an answer of %d bytes", length)
	w.NeedBytes = uint64(length)
	return w
}

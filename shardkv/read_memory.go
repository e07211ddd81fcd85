package shardkv

import (
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// The size of an answer is known only when the read has run. An answer that does not fit is dropped:
//
//	it exceeds Request.reply_bytes   BUSY with need_bytes. The caller makes room, and asks again.
//	a client of this port            The read waits for a promise, and runs again.
//	a client of another node         BUSY, but only if this node is short of memory.
//
// A frame never waits. Its commands that do not fit are refused, and come again by themselves.

// unaskedBytes is the size up to which a message or an answer takes about as much memory as its call. The limits of
// the stream bound these.
const unaskedBytes = 1 << 10

// replyRoom is what a read knows about the memory for its answer.
type replyRoom struct {
	// limit is Request.reply_bytes.
	limit int
	// promised is the length of an answer that the read has waited for.
	promised int
	// earlier is the size of the results in earlier shards of the read.
	earlier int
}

func (r *replyRoom) exceedsLimit(length int) bool { return r.limit > 0 && length > r.limit }

// Fits implements machine.Room.
func (r *read) Fits(length int) bool { return r.fits(r.room.earlier + length) }

// MayAssemble implements machine.Room. That takes milliseconds, so a client's read needs a processor for it.
func (r *read) MayAssemble(length int) bool {
	return (r.apart.long || r.call.owner == 0 || length <= batchBytesMax) && r.Fits(length)
}

func (r *read) fits(length int) bool {
	switch c := r.call; {
	case r.room.exceedsLimit(length):
		return false
	case length <= max(unaskedBytes, r.room.promised):
		return true
	case c.from.isClient():
		return c.from.fits(length)
	default:
		return !c.isShortFor(length)
	}
}

// reply answers the read with its results, if there is memory for them.
func (r *read) reply(w *flotillav1.Response) {
	switch length := largePart(w); {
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

// fail continues a read whose query has returned an error.
func (r *read) fail(shard shardmap.ShardID, err error) {
	if length, lacks := errors.AsType[machine.NoRoom](err); lacks {
		r.lacksRoom(int(length))
		return
	}
	r.call.answer(r.group.readFailed(shard, err))
}

// lacksRoom continues a read whose answer was dropped.
func (r *read) lacksRoom(length int) {
	switch c := r.call; {
	case r.room.exceedsLimit(length):
		c.answer(needsRoom(length))
	case c.from.isClient():
		r.apart.long = true
		r.answerApart(needs{reply: length})
	case !r.apart.long && !c.isShortFor(length):
		r.apart.long = true
		r.answerApart(needs{})
	default:
		c.answer(c.refuseShort())
	}
}

// limitRun replaces the answer of a read that has run in a batch, if it does not fit. Such a read cannot wait.
func (r *read) limitRun(w *flotillav1.Response) *flotillav1.Response {
	switch length := largePart(w); {
	case w.Code != flotillav1.Code_OK:
	case r.room.exceedsLimit(length):
		return needsRoom(length)
	case r.call.isShortFor(length):
		return r.call.refuseShort()
	}
	return w
}

func needsRoom(length int) *flotillav1.Response {
	w := busy("the caller has no room for an answer of %d bytes", length)
	w.NeedBytes = uint64(length)
	return w
}

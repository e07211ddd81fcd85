package shardkv

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// The size of a response is known only after the read has run. A response that does not fit
// in memory is dropped. What follows depends on the response:
//
//	over Request.reply_bytes       The answer is BUSY with need_bytes. The caller reserves memory, and retries.
//	for a client of this node      The read waits for a reservation, and runs again.
//	for a client of another node   The answer is BUSY. This happens only if this node is short of memory.
//
// A frame never waits. Commands that do not fit are refused, and the client sends them
// again individually.

// smallMessageBytes is the size up to which a message or a response needs no reservation. It
// takes about as much memory as the call struct of its request, and a stream limits the
// number of its calls.
const smallMessageBytes = 1 << 10

// replyMemory describes the memory that is available for the response to a read.
type replyMemory struct {
	// limit is Request.reply_bytes: the largest response that the caller accepts. 0 means unlimited.
	limit int
	// reservedBytes is the response size for which the read has reserved memory.
	reservedBytes int
}

func (r *replyMemory) exceedsLimit(length int) bool { return r.limit > 0 && length > r.limit }

// MayAssemble implements machine.MemoryLimiter. Assembling a large value takes milliseconds, so a
// client's read needs a processor for it.
func (r *read) MayAssemble(length int) bool {
	return (r.attempt.IsLong || r.call.owner == 0 || length <= batchBytesMax) && r.Fits(length)
}

// Fits implements machine.MemoryLimiter.
func (r *read) Fits(length int) bool {
	switch c := r.call; {
	case r.memory.exceedsLimit(length):
		return false
	case length <= max(smallMessageBytes, r.memory.reservedBytes):
		return true
	case c.origin.isClient():
		return c.origin.hasMemoryFor(length)
	default:
		return !c.lacksMemoryFor(length)
	}
}

// reply answers the read with its results, if there is memory for them.
func (r *read) reply(response *flotillav1.Response) {
	switch length := requests.ResponseBytes(response); {
	case response.Code != flotillav1.Code_OK || r.Fits(length):
	case r.call.IfHeld != leader.Skip: // Only a frame can do without some of its results.
		r.awaitResources(reads.Needs{ReplyBytes: length})
		return
	case r.memory.exceedsLimit(length):
		response.Frame = frame.Shorten(response.Frame, r.memory.limit)
	default:
		response.Frame = frame.Shorten(response.Frame, min(r.call.origin.client.Allowance(), admit.AllowanceMax))
	}
	r.call.answer(response)
}

// awaitResources runs the read again as a long one, with the memory that it has lacked, or refuses it.
func (r *read) awaitResources(needs reads.Needs) {
	c, wasLong := r.call, r.attempt.IsLong
	r.attempt.IsLong = true
	switch {
	case r.memory.exceedsLimit(needs.ReplyBytes):
		c.answer(refuseOversizedReply(needs.ReplyBytes))
	case needs.ReplyBytes == 0 || c.origin.isClient():
		r.detach(needs)
	case !wasLong && !c.lacksMemoryFor(needs.ReplyBytes):
		r.detach(reads.Needs{})
	default:
		c.answer(c.refuseForMemory())
	}
}

// limitBatchResponse replaces the response to a read that has run in a batch with a refusal, if it
// does not fit. Such a read cannot wait.
func (r *read) limitBatchResponse(response *flotillav1.Response) *flotillav1.Response {
	switch length := requests.ResponseBytes(response); {
	case response.Code != flotillav1.Code_OK:
	case r.memory.exceedsLimit(length):
		return refuseOversizedReply(length)
	case r.call.lacksMemoryFor(length):
		return r.call.refuseForMemory()
	}
	return response
}

func refuseOversizedReply(length int) *flotillav1.Response {
	response := busy("the response has %d bytes, which exceeds the limit in the request", length)
	response.NeedBytes = uint64(length)
	return response
}

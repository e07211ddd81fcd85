package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
)

// A caller limits the answer with Request.ReplyBytes. A larger answer is replaced by a response with
// NeedBytes. The router delivers that without a retry, because only the caller can make room. A write has then had
// no effect, and its caller submits it under a new number.

// replyLimit returns the limit for an attempt. A write has none once it may have had an effect.
func (c *Call) replyLimit() uint64 {
	if c.history.possible || c.party != nil && (c.party.txn.doubt || c.party.txn.decided) {
		return 0
	}
	return c.Request.GetReplyBytes()
}

// loggedBytes returns how much a group may have to store for a call. That includes the answer to a write.
func (c *Call) loggedBytes() int {
	if c.kind != kindWrite {
		return c.Bytes
	}
	return c.Bytes + int(min(c.Request.GetReplyBytes(), limits.RequestBytesMax))
}

// askForRoomOfAll ends a transaction, because the results of one group have the given length. Those of the other groups
// may be as large.
func (r *Router) askForRoomOfAll(now time.Time, t *transaction, length int) {
	r.askForRoom(now, t.call, max(length, min(length*len(t.parties), limits.EntryResultBytesMax)))
}

// lacksRoom reports whether the call is a read whose caller has no room for an answer of the given length.
func (c *Call) lacksRoom(length int) bool {
	limit := c.Request.GetReplyBytes()
	return limit > 0 && c.kind == kindRead && uint64(length) > limit
}

// askForRoom ends a call whose answer has the given length, which is too large for its caller.
func (r *Router) askForRoom(now time.Time, c *Call, length int) {
	p := &flotillav1.Response{Code: flotillav1.Code_BUSY, NeedBytes: uint64(length)}
	if c.isUnframed() {
		p = &flotillav1.Response{Compared: true, Frame: frame.Refusals(c.framing.commands)}
	}
	r.finish(now, c, p, nil)
}

// commonOwner returns the owner of all parts of a frame, or zero if they have several.
func commonOwner(parts []*Call) (owner uint64) {
	for i, part := range parts {
		if i > 0 && part.Request.GetOwner() != owner {
			return 0
		}
		owner = part.Request.GetOwner()
	}
	return owner
}

package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
)

// A caller limits the answer to a read with Request.ReplyBytes. A larger answer is replaced by a response with
// NeedBytes. The router delivers that without a retry, because only the caller can make room.

// lacksRoom reports whether the call is a read whose caller has no room for an answer of the given length.
func (c *Call) lacksRoom(length int) bool {
	limit := c.Request.GetReplyBytes()
	return limit > 0 && c.kind == kindRead && uint64(length) > limit
}

// askForRoom ends a read whose answer has the given length, which is too large for its caller.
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

package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// A caller limits the size of the response with Request.ReplyBytes. A larger response is replaced by one that only has
// NeedBytes, the size that the response would need. The router delivers that without a retry, because only the caller
// can reserve more memory. A write has had no effect in this case. Its caller submits it again, and it gets a new
// sequence number.

// replyLimit returns the response size limit for an attempt. It is 0 (unlimited) once a write may have had an effect.
func (c *Call) replyLimit() uint64 {
	if c.history.mayHaveEffect {
		return 0
	}
	if c.party != nil && (c.party.txn.inDoubt || c.party.txn.decided) {
		return 0
	}
	return c.Request.GetReplyBytes()
}

// loggedBytes returns how many bytes a group may have to store for a call, including the response to a write.
func (c *Call) loggedBytes() int {
	if c.kind != kindWrite {
		return c.Bytes
	}
	return c.Bytes + int(min(c.Request.GetReplyBytes(), limits.RequestBytesMax))
}

// endTxnWithNeedBytes ends a transaction because one group's results, of size resultBytes, exceed the reply limit.
// NeedBytes is an estimate, which assumes that the results of the other groups are equally large.
func (r *Router) endTxnWithNeedBytes(now time.Time, t *transaction, resultBytes int) {
	r.endWithNeedBytes(now, t.call, max(resultBytes, min(resultBytes*len(t.parties), limits.EntryResultBytesMax)))
}

// exceedsReplyLimit reports whether the call is a read whose Request.ReplyBytes is less than length.
func (c *Call) exceedsReplyLimit(length int) bool {
	limit := c.Request.GetReplyBytes()
	return limit > 0 && c.kind == kindRead && uint64(length) > limit
}

// endWithNeedBytes ends a call by telling its caller that the response needs neededBytes.
func (r *Router) endWithNeedBytes(now time.Time, c *Call, neededBytes int) {
	r.finish(now, c, &flotillav1.Response{Code: flotillav1.Code_BUSY, NeedBytes: uint64(neededBytes)}, nil)
}

// commonOwner returns the owner (the client connection) of all calls that share one request, or zero if they have several.
func commonOwner(parts []*Call) (owner uint64) {
	for i, part := range parts {
		if i > 0 && part.Request.GetOwner() != owner {
			return 0
		}
		owner = part.Request.GetOwner()
	}
	return owner
}

package resp

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
)

// shape says how the cluster's results for a command become its Redis reply. A command's handler chooses the shape when it
// sends the operations, and fillReplies applies it when the response arrives.
type shape = pipeline.Shape

const (
	// shapeNone ignores the results.
	shapeNone shape = iota
	// shapeValue is the value, or null.
	shapeValue
	// shapeElement is one list element for each Get: the value, or null.
	shapeElement
	// shapeOK is OK, or null if the condition was not met.
	shapeOK
	// shapePrevious is the previous value, or null.
	shapePrevious
	// shapeApplied is 1, or 0 if the condition was not met.
	shapeApplied
	// shapeAllNew is 1, or 0 if a compare of the request did not hold.
	shapeAllNew
	// shapeNumber is the integer or the length after the operation.
	shapeNumber
	// shapeCount is the number of operations whose key existed.
	shapeCount
	// shapeExpire is 1 if the key existed and the condition was met, and 0 otherwise.
	shapeExpire
	// shapePersist is 1 if the key had an expiry, and 0 otherwise. The operations are a Get and an Expire.
	shapePersist
	// shapeTTL is the remaining seconds, -1 without an expiry, or -2 if the key does not exist.
	shapeTTL
	// shapePTTL is like shapeTTL, in milliseconds.
	shapePTTL
	// shapeExpireAt is the expiry time in Unix seconds.
	shapeExpireAt
	// shapePExpireAt is the expiry time in Unix milliseconds.
	shapePExpireAt
	// shapeRun is the reply as the leader has encoded it. It is for a Run: a whole Redis command that the leader executes.
	shapeRun
)

// hasValue reports whether the response contains a value, whose size is not known in advance.
func hasValue(s shape) bool {
	return s == shapeValue || s == shapeElement || s == shapePrevious || s == shapeRun
}

// Errors with the same text as in Redis.
const (
	errNotInteger = "ERR value is not an integer or out of range"
	errWrongType  = "WRONGTYPE Operation against a key holding the wrong kind of value"
	errOverflow   = "ERR increment or decrement would overflow"
)

// Errors for limits that Redis does not have.
const (
	errTooLarge         = unsupported + "the string would be too long"
	errPreviousTooLarge = unsupported + "a command that changes a key cannot reply more than 11 MiB; read the value with GET first"
)

// errReadUnanswered is for a read that has travelled with writes whose outcome is unknown.
const errReadUnanswered = notApplied + "the commands that were sent with this one got no answer in time"

// resultFault returns the error line for a result, or "" if the result is no error for a reply of that shape.
func resultFault(s shape, r *flotillav1.Result) string {
	switch r.GetStatus() {
	case flotillav1.Result_NOT_AN_INTEGER:
		return errNotInteger
	case flotillav1.Result_OVERFLOW:
		return errOverflow
	case flotillav1.Result_TOO_LARGE:
		if s == shapePrevious {
			return errPreviousTooLarge
		}
		return errTooLarge
	case flotillav1.Result_WRONG_TYPE:
		return errWrongType
	case flotillav1.Result_CONDITION_FAILED:
		if s == shapePrevious {
			return missingValueFault(keyspace.Kind(r.GetType()))
		}
	}
	return ""
}

// missingValueFault returns the error line for a failed condition whose result lacks the previous value, or "" if the
// result has it. A put checks its condition first, so only the type that it has found shows the lack.
func missingValueFault(found keyspace.Kind) string {
	switch found {
	case keyspace.KindString:
		return ""
	case keyspace.KindString | keyspace.FlagLarge:
		return errPreviousTooLarge
	}
	return errWrongType
}

// fillReplies turns the response to a request into Redis replies. A request batches parts, each of which holds the
// operations of one command. Each part that has ended fills in its command's slot: the pending reply, not a hash slot. If
// the shard of an HSCAN, SSCAN or ZSCAN is down, the reply is an empty page with outageCursor, at which the client tries
// again.
//
// fillReplies also tells each script how its call went, which decides how later calls are sent. A trial is a call that was
// sent as a read, to save a log entry. It ends early if the script tries to write.
func (r *request) fillReplies(replies *replies, c *cluster, out *pipeline.Output, resp *flotillav1.Response, err error) {
	code, fault := answerCode(resp, err), faultText(resp, err)
	var found keysFound
	for i := range out.EndedParts {
		endedPart := &out.EndedParts[i]
		it := itemOf(&endedPart.Target)
		s := it.slot
		r.recordPath(s, endedPart, resp)
		switch {
		case s.fault != "":
		case endedPart.Outcome == pipeline.Done:
			found.add(endedPart)
			if endedPart.WasTrial {
				script.TrialsOf(s.script).Succeeded()
			}
			if endedPart.RanAsRun {
				it.shape = shapeRun
			}
			it.fill(replies, c, endedPart.Results)
		case endedPart.Outcome == pipeline.ConditionFailed && it.shape == shapeAllNew:
			*it.dst = reply.Int(0)
		case endedPart.Outcome == pipeline.ConditionFailed:
			s.reply = reply.NullArray()
		case endedPart.Outcome == pipeline.Malformed:
			s.fail(errBadResponse)
		case s.outageCursor != 0 && isOutage(c.backend.Map(), endedPart.Shard, resp, err):
			s.reply = scanPage(s.outageCursor, nil)
		case endedPart.IsRead && r.IsWrite && (code == flotillav1.Code_UNKNOWN || code == flotillav1.Code_SESSION_EXPIRED):
			s.fail(errReadUnanswered)
		default:
			s.fail(fault)
		}
		replies.opsDone(s, int(endedPart.Ops))
	}
	if found != (keysFound{}) {
		replies.recorder.countKeys(found)
	}
	for i := range out.RefusedParts {
		if s := itemOf(&out.RefusedParts[i]).slot.script; s != nil {
			s.WasRefused()
		}
	}
	for i := range out.EndedTrials {
		script.TrialsOf(itemOf(&out.EndedTrials[i]).slot.script).EndedEarly()
	}
}

// failReplies answers the parts that have ended with an error.
func failReplies(replies *replies, out *pipeline.Output, fault string) {
	for i := range out.EndedParts {
		s := itemOf(&out.EndedParts[i].Target).slot
		s.fail(fault)
		replies.opsDone(s, int(out.EndedParts[i].Ops))
	}
}

// recordPath records a command's shard and timings, and whether it has written anything.
func (r *request) recordPath(s *slot, part *pipeline.EndedPart, resp *flotillav1.Response) {
	if !s.applied && !part.IsRead {
		s.applied = part.Outcome == pipeline.Done
	}
	spentUs, logUs := uint32(resp.GetSpentUs()), uint32(resp.GetLogUs())
	s.call.path = path{true /* wasSent */, uint32(part.Shard), uint32(r.delay.Microseconds()), spentUs, logUs}
}

// item says which pending reply gets the results of a part. It is a pipeline.Target with the slot's real type.
type item struct {
	slot *slot
	// dst points to slot.reply or to one of its elements.
	dst *reply.Reply
	// index is the key's ownership.Check, for TTL and its variants.
	index int32
	shape shape
}

func itemOf(t *pipeline.Target) item {
	return item{slot: t.Slot.(*slot), dst: t.Reply, index: t.Index, shape: t.Shape}
}

// fill sets the reply, or the item's part of it.
func (it *item) fill(replies *replies, c *cluster, results []*flotillav1.Result) {
	if it.shape == shapeElement {
		for i, r := range results {
			it.fillElement(replies, r, i)
		}
		return
	}
	for _, r := range results {
		if fault := resultFault(it.shape, r); fault != "" {
			*it.dst = reply.Error(fault)
			return
		}
	}
	r := results[0]
	switch {
	case it.shape == shapeRun:
		*it.dst = reply.Encoded(r.GetValue())
		replies.valueRead(it.slot, len(r.GetValue()))
		return
	case hasValue(it.shape):
		it.fillValue(replies, r)
		return
	}
	absent := r.GetStatus() == flotillav1.Result_ABSENT
	unmet := r.GetStatus() == flotillav1.Result_CONDITION_FAILED
	switch it.shape {
	case shapeOK:
		*it.dst = reply.OK()
		if unmet {
			*it.dst = reply.Null()
		}
	case shapeApplied:
		*it.dst = reply.Bool(!unmet)
	case shapeAllNew:
		*it.dst = reply.Int(1)
	case shapeNumber:
		*it.dst = reply.Int(r.GetNumber())
	case shapeCount:
		it.dst.Kind = reply.KindInt
		for _, r := range results {
			if r.GetStatus() != flotillav1.Result_ABSENT {
				it.dst.N++
			}
		}
	case shapeExpire:
		*it.dst = reply.Bool(!absent && !unmet)
	case shapePersist:
		*it.dst = reply.Bool(!absent && r.GetExpireAtMs() != 0)
	case shapeTTL, shapePTTL, shapeExpireAt, shapePExpireAt:
		expiry := ownership.Check(it.index).ShownExpiry(r.GetExpireAtMs())
		*it.dst = reply.Int(expiryReply(it.shape, absent, expiry, c.now().UnixMilli()))
	}
}

func (it *item) fillValue(replies *replies, r *flotillav1.Result) {
	value := r.GetValue()
	exists := r.GetStatus() != flotillav1.Result_ABSENT
	if it.shape == shapePrevious {
		exists = r.GetExisted()
	}
	*it.dst = reply.Null()
	if exists {
		*it.dst = reply.Bulk(value)
	}
	replies.valueRead(it.slot, len(value))
}

// fillElement sets element i of a list. If the key is absent or holds no string, the element stays nil, which is
// written as null.
func (it *item) fillElement(replies *replies, r *flotillav1.Result, i int) {
	value := r.GetValue()
	if r.GetStatus() == flotillav1.Result_DONE && it.dst.List != nil {
		it.dst.List[i] = value
		if value == nil {
			it.dst.List[i] = []byte{}
		}
	}
	replies.valueRead(it.slot, len(value))
}

// expiryReply is the reply to TTL and similar commands. Seconds are rounded to the nearest, as in
// Redis. A key that still exists has at least 0 left, even if clocks differ.
func expiryReply(s shape, absent bool, expireAtMs, nowMs int64) int64 {
	if absent {
		return -2
	}
	if expireAtMs == 0 {
		return -1
	}
	leftMs := max(expireAtMs-nowMs, 0)
	switch s {
	case shapeTTL:
		return roundedSeconds(leftMs)
	case shapePTTL:
		return leftMs
	case shapeExpireAt:
		return roundedSeconds(expireAtMs)
	}
	return expireAtMs
}

// roundedSeconds rounds ms to the nearest second without overflowing.
func roundedSeconds(ms int64) int64 { return ms/1000 + ms%1000/500 }

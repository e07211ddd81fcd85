package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// merging links a merged call and its parts: calls of one lane that are sent as a
// single request.
type merging struct {
	parts []*Call // of a merged call
	into  *Call   // of a part: the merged call
	never bool    // the call must be sent alone, because a merged call with it was refused
}

// mergeLoad is the size of a merged request.
type mergeLoad struct{ ops, bytes int }

func (m *mergeLoad) add(c *Call) {
	m.ops += len(c.Request.GetOps())
	m.bytes += opsBytes(c.Request.GetOps())
}

// fits reports whether c can join a request that begins with first, which is mergeable.
func (m *mergeLoad) fits(first, c *Call) bool {
	limit := limits.MergedOpsMax
	if c.kind == kindRead {
		limit = limits.MergedValuesMax
	}
	return mergeable(c) && first.kind == c.kind && sameReading(first.Request, c.Request) &&
		m.ops+len(c.Request.GetOps()) <= limit && m.bytes+opsBytes(c.Request.GetOps()) <= limits.MergedBytesMax
}

// mergeable reports whether a request consists only of ops on single keys. Their
// results are the same in a merged request.
func mergeable(c *Call) bool {
	q := c.Request
	if c.txn != nil || q.GetSpread() || c.merging.never || c.kind == kindOutcome || len(q.GetCompares()) > 0 || len(q.GetOtherwise()) > 0 {
		return false
	}
	return !slices.ContainsFunc(q.GetOps(), func(op *flotillav1.Op) bool {
		_, keyed := wire.Key(op)
		return !keyed
	})
}

func sameReading(a, b *flotillav1.Request) bool {
	return a.GetConsistency() == b.GetConsistency() && a.GetStalenessMs() == b.GetStalenessMs() && a.GetFollower() == b.GetFollower()
}

// merge makes one call of several. It has the latest of their deadlines. A part whose
// own deadline is earlier ends at that time.
func merge(parts []*Call) *Call {
	first := parts[0]
	merged := &Call{
		Request:  mergedRequest(parts),
		Deadline: first.Deadline,
		Lane:     first.Lane,
		kind:     first.kind,
		shard:    first.shard,
		places:   first.places,
		internal: true,
		merging:  merging{parts: parts},
		history:  history{last: causeNone},
	}
	for _, c := range parts {
		if c.Deadline.After(merged.Deadline) {
			merged.Deadline = c.Deadline
		}
		c.state = stateMerged
		c.merging.into = merged
	}
	return merged
}

func mergedRequest(parts []*Call) *flotillav1.Request {
	first := parts[0]
	q := &flotillav1.Request{
		Shard:       uint64(first.shard),
		Consistency: first.Request.GetConsistency(),
		StalenessMs: first.Request.GetStalenessMs(),
		Follower:    first.Request.GetFollower(),
	}
	for _, c := range parts {
		q.Ops = append(q.Ops, c.Request.GetOps()...)
	}
	return q
}

// dropPart removes a part that has ended from a merged call that may still be sent. Its
// caller got the answer that the request had no effect, so it must have none.
//
// The part stays if the merged call is in flight or may have had an effect. The answer
// has to match what was sent, each attempt of a number has to be the same request, and
// the caller got the answer that the outcome is unknown.
func (r *Router) dropPart(now time.Time, part *Call) {
	merged := part.merging.into
	if merged.state == stateDone || merged.state == stateInFlight || merged.uncertain() {
		return
	}
	r.removeParts(now, merged, func(c *Call) bool { return c == part })
}

// removeParts removes parts from a merged call before it is sent again. If none is
// left, it ends the call and returns false.
//
// If the call keeps its number, remove only parts whose callers got the answer that nothing
// happened: the others may ask for the number's outcome. If the call gets a new number,
// remove all parts that have ended: their callers may know by now that the old number
// is never applied.
func (r *Router) removeParts(now time.Time, merged *Call, remove func(part *Call) bool) (left bool) {
	m := &merged.merging
	m.parts = slices.DeleteFunc(m.parts, remove)
	if len(m.parts) == 0 {
		r.finish(now, merged, nil, r.failure(merged, ReasonCancelled))
		return false
	}
	merged.Request = mergedRequest(m.parts)
	return true
}

// answerParts delivers the answer to a merged call to its parts.
func (r *Router) answerParts(now time.Time, merged *Call, p *flotillav1.Response) {
	results := p.GetResults()
	for _, c := range merged.merging.parts {
		n := min(len(c.Request.GetOps()), len(results))
		if c.state != stateDone && n < len(c.Request.GetOps()) {
			r.finish(now, c, nil, &Failure{Reason: ReasonInternal, Message: "the answer has fewer results than the request has operations", Possible: c.kind == kindWrite})
			continue
		}
		if c.state != stateDone {
			r.finish(now, c, &flotillav1.Response{
				Code:     p.GetCode(),
				Message:  p.GetMessage(),
				Compared: true,
				Results:  results[:n:n],
				Group:    p.GetGroup(),
				Replayed: p.GetReplayed(),
			}, nil)
		}
		results = results[n:]
	}
}

// failParts ends the parts of a merged call that has failed.
func (r *Router) failParts(now time.Time, merged *Call, f *Failure) {
	for _, c := range merged.merging.parts {
		if c.state != stateDone {
			r.finish(now, c, nil, f)
		}
	}
}

// unmerge puts the parts of a refused call back at the head of their queue, to be sent
// one by one. One bad request must not fail its neighbours.
func (r *Router) unmerge(now time.Time, merged *Call) {
	q := merged.Lane.queues[merged.shard]
	var parts []*Call
	for _, c := range merged.merging.parts {
		if c.state == stateDone {
			continue
		}
		c.merging = merging{never: true}
		c.state = stateHeld
		parts = append(parts, c)
	}
	q.waiting = append(parts, q.waiting...)
	merged.merging.parts = nil
	r.finish(now, merged, nil, &Failure{Reason: ReasonInvalid})
}

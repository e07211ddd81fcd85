package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// One call can carry others, its parts. They share its number and its attempts, but each has its own deadline. The
// carrier is a frame, or has the operations that have waited for one shard in a lane.

// carrying links a carrier and its parts.
type carrying struct {
	parts []*Call // of a carrier
	into  *Call   // of a part: its carrier
	alone bool    // the call must not become a part any more
}

// carry adds a part. The carrier has the latest of their deadlines.
func (c *Call) carry(part *Call) {
	if part.Deadline.After(c.Deadline) {
		c.Deadline = part.Deadline
	}
	c.carrying.parts = append(c.carrying.parts, part)
	part.state, part.carrying.into = stateCarried, c
}

// dropPart removes a part that has ended from a carrier that may still be sent. Its caller got the answer that the
// request had no effect, so it must have none.
//
// A merged request keeps the part if it is in flight or may have had an effect: the answer has to match what was sent,
// and the caller got the answer that the outcome is unknown. The attempts of a frame may differ, because the recorded
// answer says which commands have run. So a write is not sent again after its caller has given up.
func (r *Router) dropPart(now time.Time, part *Call) {
	carrier := part.carrying.into
	mayHaveArrived := carrier.state == stateInFlight || carrier.uncertain()
	if carrier.state == stateDone || mayHaveArrived && !carrier.isFrame() {
		return
	}
	r.removeParts(now, carrier, func(c *Call) bool { return c == part })
}

// removeParts removes parts from a carrier before it is sent again. If none is left, it ends the carrier and returns
// false.
//
// If a merged request keeps its number, remove only parts whose callers got the answer that nothing happened: the others may
// ask for the number's outcome. If it gets a new number, remove all parts that have ended: their callers may know by
// now that the old number is never applied.
func (r *Router) removeParts(now time.Time, carrier *Call, remove func(part *Call) bool) (left bool) {
	m := &carrier.carrying
	m.parts = slices.DeleteFunc(m.parts, func(c *Call) bool {
		if remove(c) && carrier.isFrame() && carrier.state != stateFilling {
			carrier.framing.skips = append(carrier.framing.skips, c)
		}
		return remove(c)
	})
	if len(m.parts) == 0 {
		r.finish(now, carrier, nil, r.failure(carrier, ReasonCancelled))
		return false
	}
	if !carrier.isFrame() {
		carrier.Request = mergedRequest(m.parts)
	}
	return true
}

// endParts ends the parts of a carrier that has got an answer, or has failed.
func (r *Router) endParts(now time.Time, carrier *Call, p *flotillav1.Response, f *Failure) {
	switch {
	case len(carrier.carrying.parts) == 0:
	case f != nil:
		for _, c := range carrier.carrying.parts {
			if own := *f; c.state != stateDone {
				own.Write = c.writeID()
				r.finish(now, c, nil, &own)
			}
		}
	case carrier.isFrame():
		r.answerFrame(now, carrier, p)
	default:
		r.answerMerged(now, carrier, p)
	}
}

// misfit makes f the failure of a part whose results are not in its carrier's answer.
func misfit(part *Call, f *Failure) *Failure {
	f.Message, f.Possible = "the answer has fewer results than the request has operations", part.kind == kindWrite
	return f
}

// dissolve ends a carrier that has had no effect. Its parts are sent one by one, because one bad request must not fail
// its neighbours.
func (r *Router) dissolve(now time.Time, carrier *Call) {
	parts := slices.DeleteFunc(carrier.carrying.parts, func(c *Call) bool { return c.state == stateDone })
	carrier.carrying.parts = nil
	if !carrier.isFrame() {
		carrier.Lane.putBack(carrier.shard, parts)
		parts = nil
	}
	r.finish(now, carrier, nil, &Failure{Reason: ReasonInvalid})
	for _, c := range parts {
		r.refusedInFrame(now, c)
	}
}

// writeID identifies the write of a call. It is zero if neither the call nor its carrier has a number.
func (c *Call) writeID() WriteID {
	switch carrier := c.carrying.into; {
	case carrier == nil && c.numbered:
		return c.number.id()
	case carrier == nil || !carrier.numbered:
		return WriteID{}
	case carrier.isFrame():
		return carrier.number.id().ofCommand(c.framing.first)
	default:
		return carrier.number.id()
	}
}

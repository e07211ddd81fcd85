package pipeline

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Answer describes how an attempt to run a request has ended. A request carries the operations of several Redis commands,
// its parts. HandleAnswer splits the Answer into one outcome per part, from which the caller builds the replies.
type Answer struct {
	Code flotillav1.Code
	// Response is nil if the attempt has failed without one.
	Response *flotillav1.Response
	// Frame is the encoded response to a frame (a request of small encoded commands). It is used instead of Response.Frame,
	// so that the caller can pass a copy. The values of results point into it.
	Frame []byte
	// Inconclusive is true if a failure says nothing about the health of the shards, for example because the client has
	// disconnected.
	Inconclusive bool
	// Deadline is when the attempt would have timed out.
	Deadline time.Time

	// DroppedBytes is the size of the response if it was dropped for lack of memory, and otherwise 0. The request has then had
	// no effect.
	DroppedBytes int
	// KeepTogether is true if the dropped response is small enough to be fetched again in one piece.
	KeepTogether bool

	// Sharding is needed to split a request.
	Sharding shardmap.Sharding
}

// Output is what the caller has to do after a step. The zero value is empty.
type Output struct {
	// ToSubmit lists the requests to submit. The caller must call HandleAnswer for each of them.
	ToSubmit []*Request
	// EndedParts lists the parts that have ended.
	EndedParts []EndedPart
	// RefusedParts lists the parts that the group has refused in a frame. They have not ended, and will be sent again.
	RefusedParts []Target
	// EndedTrials lists the scripts that were tried as reads and have stopped early. They will be sent again as writes.
	EndedTrials []Target

	// decoded backs the results of a frame. Its elements are reused.
	decoded []*flotillav1.Result
}

// Reset empties the output, and keeps its memory for the next step.
func (o *Output) Reset() {
	for _, result := range o.decoded {
		result.Value = nil
	}
	clear(o.ToSubmit)
	clear(o.EndedParts)
	o.ToSubmit = o.ToSubmit[:0]
	o.EndedParts = o.EndedParts[:0]
	o.RefusedParts = nil
	o.EndedTrials = nil
	o.decoded = o.decoded[:0]
}

// EndedPart reports the end of a part.
type EndedPart struct {
	Target Target
	// Results has one result per operation if Outcome is Done. It is valid until Output.Reset.
	Results []*flotillav1.Result
	// Shard is the shard to which the part was sent.
	Shard   shardmap.ShardID
	Ops     int32
	Outcome Outcome
	// IsRead is true if the part, or its whole transaction, only reads. Its request may be a write nevertheless.
	IsRead bool
	// WasTrial is true if the part has run as a trial: a script that was sent as a read, although it might have written.
	WasTrial bool
	// RanAsRun is true if the part was turned back into a Redis command (see Options.AsRun), and so has only one result.
	RanAsRun bool

	number uint64
}

// Outcome says how a part has ended.
type Outcome uint8

const (
	// Done means that the operations have run.
	Done Outcome = iota
	// ConditionFailed means that a condition of the request did not hold, so no operation has run.
	ConditionFailed
	// Failed means that the request has failed. Its Answer says why.
	Failed
	// Malformed means that the response does not fit the request.
	Malformed
	// refused means that the part has had no effect and must be sent again. It never appears in an Output.
	refused
)

// HandleAnswer handles the end of an attempt. Each part of the request ends, or is sent again. A group may also answer with
// a batch offer, which asks for the request again in a form that it can batch; see offers.go. The request must be in flight.
// The caller may read its fields until the next call of a method of p, which may reuse the request.
func (p *Pipeline) HandleAnswer(now time.Time, r *Request, a *Answer, out *Output) {
	if r.Timeout > 0 && !a.Inconclusive {
		p.timeouts.recordOutcome(now, r.Shards, r.isCrossShard(), a.Code)
	}
	firstReady := len(out.ToSubmit)
	isOffer := a.Response.GetOffersBatch() && r.Message.TakesBatchOffer
	if isOffer || r.followsOffer() {
		r.limitTime(a.Deadline.Sub(now))
	}
	switch {
	case isOffer:
		p.takeBatchOffer(r, out)
	case r.members != nil:
		p.answerMembers(r, a, out)
	default:
		p.answer(r, a, out)
	}
	p.finishStep(firstReady, out)
	p.recycle(r)
}

// answer handles the end of an attempt, unless the request is combined, that is, carries other requests as its members.
func (p *Pipeline) answer(r *Request, a *Answer, out *Output) {
	switch {
	case a.DroppedBytes > 0:
		p.sendAgain(r, r.items, a, out)
		if !r.Ended() {
			// The request keeps its position while it waits for memory.
			return
		}
	case a.Code == flotillav1.Code_INVALID && r.splittable():
		// The request had no effect. It may have been refused only for its size or the size of its response.
		p.sendAgain(r, r.items, a, out)
	case a.Code == flotillav1.Code_INVALID && r.isTrial(&r.items[0]):
		// A write may succeed: its reply may be larger, and its client need not be there.
		r.items[0].endTrial(out)
		p.sendAgain(r, r.items, a, out)
	default:
		firstEnded := len(out.EndedParts)
		if refusedItems := r.readResults(a, out); refusedItems != nil {
			p.sendAgain(r, refusedItems, a, out)
		}
		p.recordEnds(out.EndedParts[firstEnded:])
	}
	p.remove(r, out)
}

func (p *Pipeline) recordEnds(parts []EndedPart) {
	for i := range parts {
		p.progress.end(parts[i].number, parts[i].Ops)
	}
}

// Fail ends a request that was taken from p.Dropped and will not be retried. All its parts end as Failed.
func (p *Pipeline) Fail(r *Request, out *Output) {
	firstReady := len(out.ToSubmit)
	p.answer(r, &Answer{Code: flotillav1.Code_BUSY}, out)
	p.finishStep(firstReady, out)
}

// readResults ends the request. It appends the parts that have ended to out, and returns those that must be sent again.
func (r *Request) readResults(a *Answer, out *Output) (refusedItems []item) {
	requestOutcome := r.outcome(a)
	r.state = requestEnded
	if requestOutcome == Done {
		r.state = requestApplied
	}
	unreadFrame := a.Frame
	firstEnded := len(out.EndedParts)
	var trials endedTrials
	for i := range r.items {
		it := &r.items[i]
		lastIndex := len(out.EndedParts)
		out.EndedParts = append(out.EndedParts, EndedPart{})
		endedPart := &out.EndedParts[lastIndex]
		endedPart.Target = it.target
		endedPart.Shard = r.Shards[0]
		endedPart.Ops = it.ops
		endedPart.IsRead = !r.IsWrite
		endedPart.WasTrial = r.isTrial(it)
		endedPart.number = it.number
		endedPart.Outcome = requestOutcome
		if r.spread {
			endedPart.Shard = it.shard
		}
		switch {
		case requestOutcome != Done:
		case r.framed:
			endedPart.Results, endedPart.Outcome = out.decodeNext(&unreadFrame, int(it.ops))
		default:
			endedPart.Results = a.Response.Results[it.first : it.first+it.ops]
		}
		if r.hasTrials && trials.voids(r, it, endedPart.Results, out) {
			refusedItems = append(refusedItems, *it)
			out.EndedParts = slices.Delete(out.EndedParts, lastIndex, lastIndex+1)
			continue
		}
		if r.members != nil && refusedItems != nil && endedPart.Outcome != refused {
			// A frame runs no command of a shard after it has refused one, and answerMembers relies on that.
			out.EndedParts = slices.Delete(out.EndedParts, firstEnded, len(out.EndedParts))
			return r.readResults(&Answer{Response: new(flotillav1.Response)}, out) // All parts end as Malformed.
		}
		if endedPart.Outcome == refused {
			refusedItems = append(refusedItems, *it)
			out.RefusedParts = append(out.RefusedParts, it.target)
			out.EndedParts = slices.Delete(out.EndedParts, lastIndex, lastIndex+1)
		}
	}
	return refusedItems
}

// outcome returns the outcome of the request as a whole. If a frame is Done, each of its parts has its own outcome.
func (r *Request) outcome(a *Answer) Outcome {
	switch {
	case a.Code != flotillav1.Code_OK || a.Response == nil:
		return Failed
	case r.framed:
		return Done
	case len(r.Message.Compares) > 0 && !a.Response.Compared:
		return ConditionFailed
	case len(a.Response.Results) != r.Ops:
		return Malformed
	}
	return Done
}

// decodeNext consumes the response to the next command of a frame, which has the given number of operations.
func (o *Output) decodeNext(unread *[]byte, ops int) ([]*flotillav1.Result, Outcome) {
	encoded, rest, ok := frame.CutAnswer(*unread)
	*unread = rest
	if ok && len(encoded) == 0 {
		return nil, refused
	}
	first := len(o.decoded)
	o.decoded, ok = wire.AppendResults(o.decoded, encoded)
	if !ok || len(o.decoded)-first != ops {
		return nil, Malformed
	}
	return o.decoded[first:], Done
}

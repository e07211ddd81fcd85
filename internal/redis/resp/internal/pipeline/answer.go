package pipeline

import (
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
	// HasConflict is true if a program was refused because other clients write its keys.
	HasConflict bool

	// DroppedBytes is the size of the response if it was dropped for lack of memory, and otherwise 0. The request has then had
	// no effect.
	DroppedBytes int
	// PieceBytes is how much of a dropped response should be fetched again at once. It must then be positive.
	PieceBytes int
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
	// Shard is the lowest shard of the part.
	Shard   shardmap.ShardID
	Ops     int32
	Outcome Outcome
	// IsRead is true if the part, or its whole transaction, only reads. Its request may be a write nevertheless.
	IsRead bool
	// WasTrial is true if the part has run as a trial: a script that was sent as a read, although it might have written.
	WasTrial bool
	// RanAsRun is true if the part was turned back into a Redis command (see Options.AsRun), and so has only one result.
	RanAsRun bool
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

// HandleAnswer handles the response to a request in flight. Each of its commands ends, or is sent again. The caller may read the
// request's fields until the next call of a method of p, which may reuse the request.
func (p *Pipeline) HandleAnswer(now time.Time, r *Request, a *Answer, out *Output) {
	if r.Timeout > 0 && !a.Inconclusive {
		p.timeouts.recordOutcome(now, r.Shards, r.isCrossShard, a.Code)
	}
	outcome, isInvalid := r.outcome(a), a.Code == flotillav1.Code_INVALID
	switch {
	case a.DroppedBytes > 0:
		r.divideDropped(a)
	case r.Message.Divisible && (a.HasConflict || HasChangedKeys(a.Response)):
		p.hotKeys.record(now, r, a.Response.GetParts())
	case isInvalid && len(r.commands) > 1:
		// One command may be the cause, or the size of the request or its response.
		r.divide(2)
	case isInvalid && r.isTrial(r.commands[0]):
		// A write may succeed: its reply may be larger, and its client need not be there.
		r.commands[0].endTrial(out)
		r.divide(1)
	default:
		r.readResults(outcome, a, out)
		if (outcome == Failed && !isInvalid) || outcome == Malformed {
			p.skipWritesBehind(now, r)
		}
	}
	p.finish(r, out)
	if outcome == Done {
		p.recycle(r)
	}
}

// Fail ends a request that was taken from p.Dropped and will not be retried. All its parts end as Failed.
func (p *Pipeline) Fail(now time.Time, r *Request, out *Output) {
	p.HandleAnswer(now, r, &Answer{Code: flotillav1.Code_BUSY, Inconclusive: true}, out)
}

// readResults ends the commands of a request, except those that must be sent again. It appends their parts to out.
func (r *Request) readResults(outcome Outcome, a *Answer, out *Output) {
	unreadFrame, unreadResults := a.Frame, a.Response.GetResults()
	// endedTrial is the latest command that has turned out to write.
	var endedTrial *command
	for _, c := range r.commands {
		for part := range c.parts {
			ended := EndedPart{
				Target: part.Target, Shard: part.Shard, Ops: int32(part.Ops()), Outcome: outcome,
				IsRead: !c.IsWrite || r.isTrial(c), WasTrial: r.isTrial(c), RanAsRun: r.translates(c),
			}
			switch ops := r.opsOf(c, part); {
			case outcome != Done:
			case r.framed:
				ended.Results, ended.Outcome = out.decodeNext(&unreadFrame, ops)
			default:
				ended.Results, unreadResults = unreadResults[:ops], unreadResults[ops:]
			}
			switch {
			case endedTrial != nil && (!r.isByShard || endedTrial.Shard == c.Shard):
			case ended.Outcome == refused:
				// A frame runs no later command of the shard either.
				c.avoidsFrame = true
				out.RefusedParts = append(out.RefusedParts, part.Target)
			case r.isTrialEnd(c, ended.Results):
				c.endTrial(out)
				endedTrial = c
			default:
				c.state = commandEnded
				out.EndedParts = append(out.EndedParts, ended)
			}
		}
		if c.transaction != nil {
			c.transaction.applied = c.state == commandEnded && outcome == Done
		}
	}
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

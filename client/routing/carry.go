package routing

import (
	"bytes"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// A frame is a call that carries others, its parts. They share its number and its attempts, but each has its own
// deadline and its own outcome.

// cargo is what only a frame has.
type cargo struct {
	parts   []*Call // that have not ended, in the order of their commands
	skips   []*Call // parts that the next attempt must skip
	bytes   int     // of the parts, while it fills
	round   uint64  // in which it has left, 0 if in none
	inDoubt bool    // a part has ended without knowing its outcome
}

func (c *Call) isFrame() bool { return c.cargo != nil }

// carry adds a part to a frame, which has the latest of their deadlines.
func (c *Call) carry(part *Call) {
	if part.DeadlineMax.After(c.DeadlineMax) {
		c.DeadlineMax = part.DeadlineMax
	}
	if part.Deadline.After(c.Deadline) {
		c.Deadline = part.Deadline
	}
	c.cargo.parts = append(c.cargo.parts, part)
	part.state, part.framing.into = stateCarried, c
}

// encode makes the request of a frame from its parts.
func (c *Call) encode() {
	encoded, n := make([]byte, 0, c.cargo.bytes+commandBytes*len(c.cargo.parts)), 0
	var before *Lane
	for _, part := range c.cargo.parts {
		if part.bringsFrame() {
			encoded = frame.Join(encoded, part.Request.Frame)
		} else {
			follows := before != nil && before == part.Lane
			head := frame.Head{Kind: c.framing.stage.kind, Shard: uint32(part.shard), Follows: follows}
			encoded = wire.AppendCommand(encoded, head, part.Request.Ops...)
		}
		part.framing.first, n, before = n, n+part.framing.commands, part.Lane
	}
	c.Request, c.framing.commands = &flotillav1.Request{Frame: encoded, Owner: commonOwner(c.cargo.parts)}, n
}

// commandBytes is more than most commands take besides their names and values.
const commandBytes = 16

// dropPart removes a part that has ended from its frame, and ends a frame that has no other. No later attempt has the
// part, because its caller has given up. The attempts of a frame may differ: the recorded answer says which commands
// have run. For an unframed one, see mustRepack.
func (r *Router) dropPart(now time.Time, part *Call, inDoubt bool) {
	f := part.framing.into
	if f.state == stateDone {
		return
	}
	f.cargo.inDoubt = f.cargo.inDoubt || inDoubt
	f.cargo.parts = slices.DeleteFunc(f.cargo.parts, func(c *Call) bool { return c == part })
	if len(f.cargo.parts) == 0 {
		r.finish(now, f, nil, r.failure(f, ReasonCancelled))
	} else if f.state != stateFilling {
		f.cargo.skips = append(f.cargo.skips, part)
	}
}

// skipDropped makes the next attempt of a frame skip the parts that were dropped. All commands keep their indexes,
// because callers may ask for their outcome.
func (c *Call) skipDropped() {
	if !c.isFrame() || len(c.cargo.skips) == 0 || c.isUnframed() {
		return
	}
	skipped := make([]bool, c.framing.commands)
	for _, part := range c.cargo.skips {
		for i := range part.framing.commands {
			skipped[part.framing.first+i] = true
		}
	}
	c.cargo.skips, c.Request = nil, &flotillav1.Request{Frame: bytes.Clone(c.Request.Frame), Owner: c.Request.Owner}
	for i, one := range frame.All(c.Request.Frame) {
		if skipped[i] {
			one.Skip()
		}
	}
}

// endParts ends the parts of a frame that has got an answer, or has failed.
func (r *Router) endParts(now time.Time, f *Call, p *flotillav1.Response, failure *Failure) {
	if failure == nil {
		r.answerParts(now, f, p)
		return
	}
	for _, c := range f.cargo.parts {
		own := *failure
		own.Write = c.writeID()
		r.finish(now, c, nil, &own)
	}
}

// answerParts gives the parts of a frame their answers.
func (r *Router) answerParts(now time.Time, f *Call, p *flotillav1.Response) {
	left, at := p.GetFrame(), 0
	for _, c := range f.cargo.parts {
		_, rest, _ := frame.CutAnswers(left, c.framing.first-at)
		answers, rest, ok := frame.CutAnswers(rest, c.framing.commands)
		left, at = rest, c.framing.first+c.framing.commands
		to := c.newResponse()
		to.Compared, to.Group, to.Replayed, to.SpentUs, to.LogUs = true, p.Group, p.Replayed, p.SpentUs, p.LogUs
		switch results, _, _ := frame.CutAnswer(answers); {
		case c.bringsFrame() && c.lacksRoom(len(answers)):
			to.Frame = frame.Shorten(answers, int(c.Request.ReplyBytes))
		case c.bringsFrame():
			to.Frame = slices.Clip(answers)
		case ok && len(results) == 0:
			r.refusedInFrame(now, c)
			continue
		case ok && c.lacksRoom(len(results)):
			r.askForRoom(now, c, len(results))
			continue
		default:
			setResults(to, results)
			ok = len(to.Results) == len(c.Request.Ops)
		}
		if c.framing.answered = ok; ok {
			r.finish(now, c, to, nil)
			continue
		}
		misfit := r.failure(c, ReasonInternal)
		misfit.Message = "the answer has fewer results than the request has operations"
		misfit.Possible = c.kind == kindWrite
		r.finish(now, c, nil, misfit)
	}
}

// newResponse returns an empty response to a part, with memory for its first result.
func (c *Call) newResponse() *flotillav1.Response {
	if c.Memory != nil {
		*c.Memory = flotillav1.Response{Results: c.Memory.Results[:0]}
		return c.Memory
	}
	m := new(struct {
		response flotillav1.Response
		results  [1]*flotillav1.Result
		result   flotillav1.Result
	})
	m.results[0], m.response.Results = &m.result, m.results[:0]
	return &m.response
}

// setResults decodes the answer to a command. The values get memory of their own, because callers keep them.
func setResults(to *flotillav1.Response, answer []byte) {
	to.Results, _ = wire.AppendResults(to.Results, answer)
	for _, result := range to.Results {
		result.Value = bytes.Clone(result.Value)
	}
}

// dissolve ends a frame that has had no effect. Its parts are sent one by one, because one bad request must not fail
// its neighbours.
func (r *Router) dissolve(now time.Time, f *Call) {
	parts := f.cargo.parts
	f.cargo.parts = nil
	r.finish(now, f, nil, &Failure{Reason: ReasonInvalid})
	for _, c := range parts {
		r.refusedInFrame(now, c)
	}
}

// refusedInFrame follows a call of which no command has taken effect in a frame, or ever will.
func (r *Router) refusedInFrame(now time.Time, c *Call) {
	c.framing.into = nil
	r.leaveStage(now, c)
	switch {
	case c.bringsFrame():
		r.finish(now, c, &flotillav1.Response{Compared: true, Frame: frame.Refusals(c.framing.commands)}, nil)
	case c.Lane != nil:
		r.holdAgain(now, c)
	default:
		r.start(now, c)
	}
}

// writeID identifies the write of a call. It is zero if neither the call nor its frame has a number.
func (c *Call) writeID() WriteID {
	switch f := c.framing.into; {
	case f == nil && c.numbered:
		return c.number.id()
	case f != nil && f.numbered && f.isUnframed():
		return f.number.id().ofCommand(allCommands)
	case f != nil && f.numbered:
		return f.number.id().ofCommand(c.framing.first)
	}
	return WriteID{}
}

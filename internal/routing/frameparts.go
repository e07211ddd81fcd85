package routing

import (
	"bytes"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// A frame is one request that batches small calls for the same group, its parts. This file builds it and splits its
// response. A part has one or more commands, and is preframed if its caller has encoded them. The parts share the frame's
// sequence number and retries, but each has its own deadline and outcome.

// frameState holds the fields that a call needs only if it is a frame.
type frameState struct {
	// parts lists the calls that have not ended, in the order of their commands.
	parts []*Call
	// endedParts lists the parts that have ended, and that the next attempt must skip.
	endedParts []*Call
	// bytes is the total size of the parts that were added.
	bytes int
	// round identifies the round, the set of frames with which this one was sent. It is 0 if the frame was sent by
	// itself.
	round uint64
	// inDoubt is true if a part has ended with an unknown outcome.
	inDoubt bool
}

func (c *Call) isFrame() bool { return c.frameState != nil }

// addPart adds a part to a frame. The frame takes the latest deadline of its parts.
func (c *Call) addPart(part *Call) {
	c.coverDeadline(part)
	c.frameState.parts = append(c.frameState.parts, part)
	part.state = stateInFrame
	part.framing.parent = c
}

// encode makes the request of a frame from its parts.
func (c *Call) encode() {
	encoded := make([]byte, 0, c.frameState.bytes+commandBytes*len(c.frameState.parts))
	commandCount := 0
	for _, part := range c.frameState.parts {
		if part.isPreframed() {
			encoded = frame.Join(encoded, part.Request.Frame)
		} else {
			head := frame.Head{Kind: c.framing.batcher.kind, Shard: uint32(part.shard)}
			encoded = wire.AppendCommand(encoded, head, part.Request.Ops...)
		}
		part.framing.firstCommand = commandCount
		commandCount += part.framing.commands
	}
	c.Request = &flotillav1.Request{Frame: encoded, Owner: commonOwner(c.frameState.parts)}
	c.framing.commands = commandCount
	if c.Request.Owner == 0 && c.framing.batcher.kind&frame.Programs != 0 {
		c.Request.CommandOwners = c.commandOwners()
	}
}

// commandOwners returns the owner of each command of a frame, or nil if none has one.
func (c *Call) commandOwners() []uint64 {
	if !slices.ContainsFunc(c.frameState.parts, func(part *Call) bool { return part.Request.Owner != 0 }) {
		return nil
	}
	owners := make([]uint64, 0, c.framing.commands)
	for _, part := range c.frameState.parts {
		for range part.framing.commands {
			owners = append(owners, part.Request.Owner)
		}
	}
	return owners
}

// commandBytes is a generous estimate of a command's encoded size, excluding its keys and values.
const commandBytes = 16

// dropPart removes a part that has ended from its frame, and ends the frame if no part is left. Later attempts skip the
// part, because its caller has given up. The attempts of a frame may safely differ, because the recorded response says
// which commands ran.
func (r *Router) dropPart(now time.Time, part *Call, inDoubt bool) {
	f := part.framing.parent
	if f.state == stateDone {
		return
	}
	f.frameState.inDoubt = f.frameState.inDoubt || inDoubt
	f.frameState.parts = slices.DeleteFunc(f.frameState.parts, func(c *Call) bool { return c == part })
	if len(f.frameState.parts) == 0 {
		r.finish(now, f, nil, r.failure(f, ReasonCancelled))
	} else if f.state != stateFilling {
		f.frameState.endedParts = append(f.frameState.endedParts, part)
	}
}

// skipDropped makes the next attempt of a frame skip the parts that were dropped. All commands keep their indexes,
// because callers may ask for their outcome.
func (c *Call) skipDropped() {
	if !c.isFrame() || len(c.frameState.endedParts) == 0 {
		return
	}
	skipped := make([]bool, c.framing.commands)
	for _, part := range c.frameState.endedParts {
		for i := range part.framing.commands {
			skipped[part.framing.firstCommand+i] = true
		}
	}
	c.frameState.endedParts = nil
	c.Request = &flotillav1.Request{Frame: bytes.Clone(c.Request.Frame), Owner: c.Request.Owner, CommandOwners: c.Request.CommandOwners}
	for i, command := range frame.Commands(c.Request.Frame) {
		if skipped[i] {
			command.Skip()
		}
	}
}

// endParts ends the parts of a frame that has received a response or has failed.
func (r *Router) endParts(now time.Time, f *Call, p *flotillav1.Response, failure *Failure) {
	if failure == nil {
		r.answerParts(now, f, p)
		return
	}
	for _, c := range f.frameState.parts {
		partFailure := *failure
		partFailure.Write = c.writeID()
		r.finish(now, c, nil, &partFailure)
	}
}

// answerParts splits the response to a frame among its parts.
func (r *Router) answerParts(now time.Time, f *Call, p *flotillav1.Response) {
	unreadAnswers := p.GetFrame()
	nextCommand := 0
	for _, c := range f.frameState.parts {
		_, rest, _ := frame.CutAnswers(unreadAnswers, c.framing.firstCommand-nextCommand)
		answers, rest, ok := frame.CutAnswers(rest, c.framing.commands)
		unreadAnswers = rest
		nextCommand = c.framing.firstCommand + c.framing.commands
		response := c.newResponse()
		response.Compared = true
		response.Group = p.Group
		response.Replayed = p.Replayed
		response.SpentUs = p.SpentUs
		response.LogUs = p.LogUs
		switch results, _, _ := frame.CutAnswer(answers); {
		case c.isPreframed() && c.exceedsReplyLimit(len(answers)):
			response.Frame = frame.Shorten(answers, int(c.Request.ReplyBytes))
		case c.isPreframed():
			response.Frame = slices.Clip(answers)
		case ok && len(results) == 0:
			r.refusedInFrame(now, c)
			continue
		case ok && c.exceedsReplyLimit(len(results)):
			r.endWithNeedBytes(now, c, len(results))
			continue
		default:
			setResults(response, results)
			ok = len(response.Results) == len(c.Request.Ops)
		}
		c.framing.answered = ok
		if ok {
			r.finish(now, c, response, nil)
			continue
		}
		failure := r.failure(c, ReasonInternal)
		failure.setDetail(detail{message: "the answer has fewer results than the request has operations"})
		failure.Possible = c.kind == kindWrite
		r.finish(now, c, nil, failure)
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
	m.results[0] = &m.result
	m.response.Results = m.results[:0]
	return &m.response
}

// setResults decodes a command's answer into response.Results. It copies the values, because callers keep them.
func setResults(response *flotillav1.Response, answer []byte) {
	response.Results, _ = wire.AppendResults(response.Results, answer)
	for _, result := range response.Results {
		result.Value = bytes.Clone(result.Value)
	}
}

// dissolve ends a frame that has had no effect. Its parts are sent one by one, because one bad request must not fail
// its neighbours.
func (r *Router) dissolve(now time.Time, f *Call) {
	parts := f.frameState.parts
	f.frameState.parts = nil
	r.finish(now, f, nil, &Failure{Reason: ReasonInvalid})
	for _, c := range parts {
		r.refusedInFrame(now, c)
	}
}

// refusedInFrame handles a call whose commands did not take effect in their frame, and never will. A caller that
// encoded the frame itself receives the refusals. Any other call is retried as a single request.
func (r *Router) refusedInFrame(now time.Time, c *Call) {
	c.framing.parent = nil
	r.leaveBatcher(now, c)
	if c.isPreframed() {
		r.finish(now, c, &flotillav1.Response{Compared: true, Frame: frame.Refusals(c.framing.commands)}, nil)
		return
	}
	r.start(now, c)
}

// writeID identifies the write of a call. It is zero if neither the call nor its carrier (the frame or merged transaction
// that contains it) has a sequence number.
func (c *Call) writeID() WriteID {
	switch f := c.carrier(); {
	case f == nil && c.numbered:
		return c.number.id()
	case f != nil && f.numbered && !f.isFrame():
		return f.number.id().withCommandIndex(allCommands)
	case f != nil && f.numbered:
		return f.number.id().withCommandIndex(c.framing.firstCommand)
	}
	return WriteID{}
}

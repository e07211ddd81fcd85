package routing

import (
	"bytes"
	"math"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// This file is needed only for clusters below feature level 4, whose groups do not accept frames.
//
// The router "unframes" a frame: it sends the commands as the operations of one ordinary request. It then "reframes"
// the results into the response that the frame would have had. Commands in several shards become a spread request,
// which needs level 3. A call stays unframed if the level rises, so that all attempts with its number are identical.
//
// An ordinary request takes effect atomically, so it may contain the commands of only one caller: either a call whose
// caller has built the frame (a preframed call), or a chain, which is consecutive calls of a lane.
//
// Requests enter this file only through adaptRequest, and responses only through adaptResponse. The other functions
// that the router calls here only inspect state.

// hasFrames reports whether the groups accept frames.
func (r *Router) hasFrames() bool { return r.routes.current.Level >= protocol.Level4 }

// levelAllowsBatching reports whether the feature level lets a call share a request with others.
func (r *Router) levelAllowsBatching(c *Call) bool {
	if r.hasFrames() {
		return true
	}
	return c.Lane != nil && c.fitsUnframedChain()
}

// adaptRequest prepares the request of a call that is about to start an attempt. It returns false if it has ended the
// call instead.
func (r *Router) adaptRequest(now time.Time, c *Call) bool {
	if c.mustRepack() {
		c.repack()
	}
	if len(c.Request.GetFrame()) == 0 || r.hasFrames() {
		return true
	}
	message := "the frame is malformed"
	if c.unframe() {
		message = r.spreadRefusal(c)
	}
	if message != "" {
		r.refuse(now, c, ReasonInvalid, message)
	}
	return message == ""
}

func (c *Call) isUnframed() bool { return c.framing.opCounts != nil }

// unframe replaces the call's request by one with the operations of its frame. It returns false if a command is
// malformed or marked as skipped. The frames that the router builds itself have no such commands.
func (c *Call) unframe() bool {
	c.findLaneShards()
	q := &flotillav1.Request{Spread: len(c.laneShards) > 1, GraceMs: c.Request.GraceMs}
	q.Owner = c.Request.Owner
	q.ReplyBytes = c.Request.ReplyBytes
	counts := make([]int, 0, c.framing.commands)
	// Clone the frame, because a connection may hold the operations after the call has ended.
	for _, command := range frame.Commands(bytes.Clone(c.Request.Frame)) {
		ops, ok := wire.AppendOps(q.Ops, command)
		if !ok || command.IsSkipped() {
			return false
		}
		counts = append(counts, len(ops)-len(q.Ops))
		q.Ops = ops
	}
	c.Request = q
	c.shard = c.laneShards[len(c.laneShards)-1]
	c.framing.opCounts = counts
	c.framing.mustNotJoin = true
	return true
}

// adaptResponse turns the response to an unframed call into the response that its frame would have had. It returns any
// other response unchanged, including nil.
func (c *Call) adaptResponse(p *flotillav1.Response) *flotillav1.Response {
	switch {
	case p == nil || !c.isUnframed():
	case p.NeedBytes > 0 && p.Code == flotillav1.Code_BUSY:
		// A frame would have refused the commands whose results do not fit.
		return &flotillav1.Response{Compared: true, Frame: frame.Refusals(c.framing.commands)}
	default:
		c.reframe(p)
	}
	return p
}

// reframe encodes the results of an unframed call as the response to a frame. It stops at the first command whose
// results are missing.
func (c *Call) reframe(p *flotillav1.Response) {
	results := p.Results
	p.Results = nil
	p.Frame = make([]byte, 0, answersBytes(results))
	for _, n := range c.framing.opCounts {
		if n > len(results) {
			return
		}
		p.Frame = wire.AppendAnswer(p.Frame, results[:n])
		results = results[n:]
	}
}

// answersBytes estimates the size of results in the response to a frame.
func answersBytes(results []*flotillav1.Result) (sum int) {
	for _, result := range results {
		sum += commandBytes + len(result.GetValue())
	}
	return sum
}

// fitsUnframedChain reports whether a call's operations can share an ordinary request with others. Redis commands
// cannot, because they may be slow. Conditional writes cannot, because the group records one outcome for the whole
// request, which does not say whose condition failed.
func (c *Call) fitsUnframedChain() bool {
	return !hasRedisCommands(c.Request) && !slices.ContainsFunc(c.Request.GetOps(), isConditional)
}

func isConditional(op *flotillav1.Op) bool {
	e := op.GetExpire()
	return op.GetPut().GetCondition() != 0 || op.GetDelete().GetVersion() != 0 ||
		e.GetIfNone() || e.GetIfAny() || e.GetIfLater() || e.GetIfSooner()
}

// chainOpsMax returns how many operations a chain may have. Only an unframed chain needs a limit. In a frame, the group
// can refuse individual commands whose values do not fit into the response.
func (r *Router) chainOpsMax(k kind) int {
	switch {
	case r.hasFrames():
		return math.MaxInt
	case k == kindRead:
		return limits.MergedValuesMax
	}
	return limits.MergedOpsMax
}

// mustRepack reports whether an unframed chain has writes whose callers have given up, and which must not be sent again.
// If an attempt may have had an effect, the result is false and such writes stay in the request: their callers were
// told that the outcome is unknown, and the recorded results must match the request.
func (c *Call) mustRepack() bool {
	return c.isUnframed() && c.kind == kindWrite && c.hasDroppedParts() && !c.history.mayHaveEffect
}

// repack rebuilds an unframed chain from the parts that are left, and gives up its number.
func (c *Call) repack() {
	switch {
	case !c.numbered:
	case c.frameState.inDoubt:
		c.number.abandon()
	default:
		c.number.finish()
	}
	c.numbered = false
	c.frameState.inDoubt = false
	c.frameState.endedParts = nil
	c.encode()
	c.unframe()
}

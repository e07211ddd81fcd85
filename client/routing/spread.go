package routing

import (
	"bytes"
	"math"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Below feature level 4, groups take no frames. A frame is then unframed: its commands travel as the operations of one
// request, and their results become its answers. If they are in several shards, that is a spread request, which needs
// level 3. A call stays unframed if the level rises, so that all attempts of its number are the same.
//
// Such a request takes effect as a whole. So it has the commands of one caller only: a frame that the caller has
// brought, or a chain of a lane.

// hasFrames reports whether the groups take frames.
func (r *Router) hasFrames() bool { return r.routes.current.Level >= protocol.Level4 }

// admitSpread admits a call with Request.Spread. It is an ordinary call to the highest of its shards, which has places in
// the lane's queues of all of them. The group refuses it if it does not serve them all.
func (r *Router) admitSpread(now time.Time, c *Call) {
	var ok bool
	c.places, ok = appendShards(c.placeSpace[:0], c.Request, len(r.routes.owners))
	q := c.Request
	onlyOps := c.kind != kindOutcome && len(q.GetCompares())+len(q.GetOtherwise())+len(q.GetPrograms()) == 0
	if !ok || len(c.places) == 0 || !onlyOps {
		r.refuse(now, c, ReasonInvalid, "a spread request may only have operations on keys")
		return
	}
	c.shard = c.places[len(c.places)-1]
	r.beginInGroup(now, c)
}

// admitUnframed admits a call that brings a frame. It fails as a whole if the group refuses the request.
func (r *Router) admitUnframed(now time.Time, c *Call) {
	if !c.unframe() {
		r.refuse(now, c, ReasonInvalid, "the frame is malformed")
		return
	}
	r.beginInGroup(now, c)
}

// beginInGroup begins a call if a single group can serve all its places.
func (r *Router) beginInGroup(now time.Time, c *Call) {
	group := r.routes.owner(c.shard)
	switch {
	case c.Request.GetSpread() && r.routes.current.Level < protocol.Level3:
		r.refuse(now, c, ReasonInvalid, "a spread request needs feature level 3")
	case slices.ContainsFunc(c.places, func(s shardmap.ShardID) bool { return r.routes.owner(s) != group }):
		r.refuse(now, c, ReasonInvalid, "the keys of a spread request are in several groups")
	default:
		r.begin(now, c)
	}
}

func (c *Call) isUnframed() bool { return c.framing.opCounts != nil }

// unframe replaces the call's request by one with the operations of its frame. It returns false if a command is
// malformed or skipped. The router's own frames have no such commands.
func (c *Call) unframe() bool {
	c.findPlaces()
	q := &flotillav1.Request{Spread: len(c.places) > 1, GraceMs: c.Request.GraceMs}
	q.Owner, q.ReplyBytes = c.Request.Owner, c.Request.ReplyBytes
	counts := make([]int, 0, c.framing.commands)
	for _, one := range frame.All(bytes.Clone(c.Request.Frame)) { // a connection may hold it after the call has ended
		ops, ok := wire.AppendOps(q.Ops, one)
		if !ok || one.IsSkipped() {
			return false
		}
		q.Ops, counts = ops, append(counts, len(ops)-len(q.Ops))
	}
	c.Request, c.shard = q, c.places[len(c.places)-1]
	c.framing.opCounts, c.framing.alone = counts, true
	return true
}

// reframe turns the results of an unframed call into the answers of its frame. Commands without results get none.
func (c *Call) reframe(p *flotillav1.Response) {
	results := p.Results
	p.Results, p.Frame = nil, make([]byte, 0, answersBytes(results))
	for _, n := range c.framing.opCounts {
		if n > len(results) {
			return
		}
		p.Frame, results = wire.AppendAnswer(p.Frame, results[:n]), results[n:]
	}
}

// answersBytes is about how much room results take in the answers of a frame.
func answersBytes(results []*flotillav1.Result) (sum int) {
	for _, result := range results {
		sum += commandBytes + len(result.GetValue())
	}
	return sum
}

// fitsUnframedChain reports whether a call keeps its meaning if its operations share a request with others. Redis
// commands may take long. And a group only records one outcome for the request, which cannot say whose condition failed.
func (c *Call) fitsUnframedChain() bool {
	return !runs(c.Request) && !slices.ContainsFunc(c.Request.GetOps(), isConditional)
}

func isConditional(op *flotillav1.Op) bool {
	e := op.GetExpire()
	return op.GetPut().GetCondition() != 0 || op.GetDelete().GetVersion() != 0 ||
		e.GetIfNone() || e.GetIfAny() || e.GetIfLater() || e.GetIfSooner()
}

// chainOpsMax limits the operations of a chain. Only in a frame can the group refuse the values that do not fit.
func (r *Router) chainOpsMax(k kind) int {
	switch {
	case r.hasFrames():
		return math.MaxInt
	case k == kindRead:
		return limits.MergedValuesMax
	}
	return limits.MergedOpsMax
}

// mustRepack reports whether an unframed chain has writes that have ended and must not be sent again. If an attempt may
// have had an effect, they stay: their callers were told so, and the recorded results have to fit the request.
func (c *Call) mustRepack() bool {
	return c.isFrame() && c.isUnframed() && c.numbered && len(c.cargo.skips) > 0 && !c.history.possible
}

// repack starts an unframed chain again, with the parts that are left and under a new number.
func (r *Router) repack(now time.Time, f *Call) {
	if f.cargo.inDoubt {
		f.number.abandon()
	} else {
		f.number.finish()
	}
	f.numbered, f.cargo.inDoubt, f.cargo.skips = false, false, nil
	f.encode()
	f.unframe()
	r.start(now, f)
}

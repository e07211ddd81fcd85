package shardkv

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// A request to KV.Do that names no group is unrouted. This file forwards it through the node's own client, an in-process
// client of the cluster that finds the groups. Their leaders trust that client like any node, so this node must make the
// checks that a leader would:
//
//	rights   call.authorize checks the request, as if it named a group, and filters its scan. The fields that only nodes
//	         or the Go client use are refused before that. Redis commands carry the user, for the keys that they compute.
//	memory   The request keeps the reservation of its message. The response is limited to what the connection has room
//	         for. If it is larger, the request waits for a reservation, and is sent again.
//	window   Large writes for one group take turns.

// routingAdvice says how to use an RPC that needs a group.
const routingAdvice = "get the shards and their groups with Cluster.GetMap. Only KV.Do finds them by itself"

// forwardedScanBytes is the reservation for a scan. It covers a page of keys and values, and the names that the shards
// send for it.
const forwardedScanBytes = 3 << 20

// forwarder carries out unrouted requests. The zero value is ready for use.
type forwarder struct {
	// windows maps each raft.GroupID to the *admit.WriteWindow of the large writes that this node forwards to it.
	windows sync.Map
}

// prepare validates and completes an unrouted request, before the caller's rights are checked.
func (*forwarder) prepare(c *call, q *flotillav1.Request) error {
	if c.origin == nil || !c.origin.isUnary || c.server.options.Forward == nil {
		return fmt.Errorf("the request names no group: %s", routingAdvice)
	}
	return requests.PrepareUnrouted(q)
}

// start takes over a call that its user may make. u is nil if the caller needs no checks.
func (f *forwarder) start(c *call, q *flotillav1.Request, u *access.User) {
	s := c.server
	for _, op := range q.Ops {
		if run := op.GetRun(); run != nil && u != nil && run.User != "" {
			// The leader must not check the command against older rules than this node has.
			run.UserRevision = u.Revision
		}
	}
	q.Owner = uint64(c.owner)
	q.GraceMs = min(q.GraceMs, uint32(timeoutMax.Milliseconds()))
	q.Moment = min(q.Moment, clientMomentMax) // The node's client would repeat it in all later requests.
	x := &forwardedCall{call: c, request: q, windows: &f.windows, requestBytes: q.SizeVT()}
	if !s.runners.run(func() { c.answer(c.runForwarded(q, x.run)) }) {
		c.answer(stopping())
	}
}

// forwardedCall is an unrouted request in progress.
type forwardedCall struct {
	call         *call
	request      *flotillav1.Request
	requestBytes int
	windows      *sync.Map
}

// run returns the response.
func (x *forwardedCall) run() *flotillav1.Response {
	c, q := x.call, x.request
	ctx, cancel := context.WithTimeout(c.origin.ctx, x.timeout())
	defer cancel()
	defer context.AfterFunc(c.server.ctx, cancel)()
	callerLimit := q.ReplyBytes
	defer func() { q.ReplyBytes = callerLimit }() // A filtered scan sends the request again.
	replyLimit, err := x.firstReplyLimit(ctx)
	for err == nil {
		q.ReplyBytes = uint64(replyLimit)
		if callerLimit > 0 {
			q.ReplyBytes = min(q.ReplyBytes, callerLimit)
		}
		r := x.send(ctx)
		switch needed := int(min(r.NeedBytes, math.MaxInt32)); {
		case needed == 0:
			c.logNanos.Store(int64(r.LogUs) * 1000)
			c.applyNanos.Store(int64(r.ApplyUs) * 1000)
			return r
		case q.ReplyBytes == callerLimit:
			return refuseOversizedReply(needed)
		default:
			replyLimit = max(needed, replyLimit) + needed/4 // The values may grow.
			err = x.reserve(ctx, replyLimit)
		}
	}
	return c.server.notAdmitted(err)
}

// timeout returns a time limit that ends shortly before the caller's, so that the caller learns the reason of a failure.
func (x *forwardedCall) timeout() time.Duration {
	q := x.request
	timeout := serverTimeout(q.TimeoutMs) + time.Duration(q.GraceMs)*time.Millisecond
	if q.TimeoutMs == 0 {
		timeout += limits.ExtraTime(x.requestBytes)
	}
	if deadline, ok := x.call.origin.ctx.Deadline(); ok {
		timeout = min(timeout, serverTimeout(uint32(min(max(time.Until(deadline).Milliseconds(), 1), math.MaxUint32))))
	}
	return timeout
}

// firstReplyLimit returns the size that the response may have at the first attempt.
func (x *forwardedCall) firstReplyLimit(ctx context.Context) (bytes int, err error) {
	switch origin := x.call.origin; {
	case !origin.isClient():
		return math.MaxInt32, nil
	case len(x.request.Ops) > 0 && x.request.Ops[0].GetScan() != nil:
		// A scan of all shards needs its memory before the size of its response is known.
		return forwardedScanBytes, x.reserve(ctx, forwardedScanBytes)
	case origin.hasMemoryFor(admit.AllowanceMax):
		return admit.AllowanceMax, nil
	}
	return smallMessageBytes, nil
}

// reserve replaces all memory that the call holds by a reservation for the request and a response of the given size. It
// lasts until the response is encoded.
func (x *forwardedCall) reserve(ctx context.Context, responseBytes int) error {
	// A call must not hold one reservation while it waits for another.
	x.call.releaseMessage()
	admitrpc.HoldForReply(ctx, nil)
	reservation, err := admitrpc.Take(ctx, reservationBytes(x.call.origin.client, x.requestBytes, responseBytes))
	admitrpc.HoldForReply(ctx, reservation)
	return err
}

// send makes one attempt. A large write first waits for the window of its group.
func (x *forwardedCall) send(ctx context.Context) *flotillav1.Response {
	s, q := x.call.server, x.request
	if i := slices.IndexFunc(q.Ops, wire.IsWrite); i >= 0 && x.requestBytes > largeRequestBytes {
		window, _ := x.windows.LoadOrStore(s.owner(s.shardOf(firstKey(q.Ops[i]))), new(admit.WriteWindow))
		waitCtx, cancel := admit.BeforeDeadline(ctx, x.requestBytes)
		defer cancel()
		leave, err := x.call.origin.client.Enter(waitCtx, window.(*admit.WriteWindow), min(x.requestBytes, admit.WindowPartMax))
		if err != nil {
			return s.notAdmitted(err)
		}
		defer leave()
	}
	return s.options.Forward(ctx, q)
}

// firstKey returns the first key of an operation, or nil if it names none.
func firstKey(op *flotillav1.Op) []byte {
	for key := range keyname.CommandKeys(op.GetRun()) {
		return key
	}
	key, _ := wire.OpKey(op)
	return key
}

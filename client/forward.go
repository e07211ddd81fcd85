package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// forward implements nodeapi.Forward. A node uses it as a proxy for gRPC callers that do not route requests themselves: it
// finds the shards of the request, runs it, and turns any error into a response.
func (c *Client) forward(ctx context.Context, request *flotillav1.Request) *flotillav1.Response {
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	f := forwarding{client: c, request: request}
	response, err := f.run(ctx)
	if err != nil {
		response = responseOf(err)
	}
	response.Id = request.GetId()
	response.Group = 0
	return response
}

// forwarding is one call of Client.forward.
type forwarding struct {
	client  *Client
	request *flotillav1.Request
}

const tagAdvice = "give the keys a common {tag}"

var (
	errForwardedClear = fmt.Errorf("%w: a clear without a group needs a prefix with a whole {tag}, because it could fail in some shards "+
		"and succeed in others: use flotilla del --prefix, or the Go client", ErrInvalid)
	errForwardedScan = fmt.Errorf("%w: a scan of all shards must be the only operation of its request, without compares", ErrInvalid)
	errSessionShards = fmt.Errorf("%w: a session protects only a write to one shard: %s, or omit the session", ErrInvalid, tagAdvice)
	errSessionGroups = fmt.Errorf("%w: a session protects only a write to one shard, but the command also needs other keys, "+
		"or the records of a key's owner: omit the session", ErrInvalid)
)

func (f forwarding) run(ctx context.Context) (*flotillav1.Response, error) {
	q := f.request
	if err := wire.CheckUnrouted(q); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	stored, _, err := f.client.prepare(ctx, f.copyRequest())
	if err != nil {
		return nil, err
	}
	m, err := f.client.WaitMap(ctx)
	if err != nil {
		return nil, err
	}
	e := extentOf(stored, m.Sharding())
	isSingleScan := len(q.Ops) == 1 && q.Ops[0].GetScan() != nil && len(q.Compares)+len(q.Otherwise) == 0
	keepsSession := e.writes && q.Session != nil
	switch {
	case q.Shard != 0 && (e.spansShards() || q.Shard != uint64(e.shard)):
		return nil, fmt.Errorf("%w: the request concerns other shards than shard %d: omit the shard", ErrInvalid, q.Shard)
	case e.clearsAllShards:
		return nil, errForwardedClear
	case isSingleScan && q.Ops[0].GetScan().CountOnly:
		return f.count(ctx)
	case isSingleScan && e.scansAllShards:
		return f.scan(ctx)
	case e.scansAllShards:
		return nil, errForwardedScan
	case keepsSession && e.spansShards():
		return nil, errSessionShards
	case e.hasRange && e.spansShards():
		return nil, fmt.Errorf("%w: a scan or clear cannot be part of a transaction on several shards: %s", ErrInvalid, tagAdvice)
	}
	routed := f.copyRequest()
	routed.Shard = uint64(e.shard)
	isUndoable := m.Level >= protocol.Level9 && isAllOrNothing(q)
	if isUndoable {
		routed.Ops, routed.Otherwise = wire.RequireSuccess(q.Ops), wire.RequireSuccess(q.Otherwise)
	}
	response, err := f.client.await(ctx, &pendingCall{call: routing.Call{Request: routed, KeepsSession: keepsSession}})
	if isUndoable {
		response = wire.WithCommandFailure(routed, response)
	}
	if response.GetCode() == flotillav1.Code_ELSEWHERE {
		// The command has used keys that it does not name. Another shard could run it, but a retry would not look there.
		return nil, errSessionGroups
	}
	return response, err
}

// isAllOrNothing reports whether a request must change nothing if one of its operations fails. A single Redis command
// follows the rules of Redis, and a caller who checks its commands has chosen which of them may fail.
func isAllOrNothing(q *flotillav1.Request) bool {
	return !q.Independently && max(len(q.Ops), len(q.Otherwise)) > 1 && !slices.ContainsFunc(q.Ops, wire.IsCheckedCommand)
}

// copyRequest returns a shallow copy of the request, which the client may change.
func (f forwarding) copyRequest() *flotillav1.Request {
	q := f.request
	return &flotillav1.Request{
		Session: q.GetSession(), Compares: q.GetCompares(), Ops: q.GetOps(), Otherwise: q.GetOtherwise(),
		Consistency: q.GetConsistency(), StalenessMs: q.GetStalenessMs(), Follower: q.GetFollower(),
		GraceMs: q.GetGraceMs(), Times: q.GetTimes(), Moment: q.GetMoment(), Owner: q.GetOwner(), ReplyBytes: q.GetReplyBytes(),
	}
}

// extent says which shards a request concerns.
type extent struct {
	// shard is one of the shards, if hasShard is true. Otherwise it is a shard that can run the request.
	shard    shardmap.ShardID
	hasShard bool
	// hasOtherShards is true if a key or a tag is in another shard.
	hasOtherShards bool
	// hasRange is true if the request has a scan or a clear.
	hasRange bool
	// scansAllShards and clearsAllShards are true if such an operation has no tag.
	scansAllShards, clearsAllShards bool
	writes                          bool
}

func (e *extent) spansShards() bool { return e.hasOtherShards || e.scansAllShards || e.clearsAllShards }

func (e *extent) add(shard shardmap.ShardID) {
	e.hasOtherShards = e.hasOtherShards || (e.hasShard && shard != e.shard)
	e.shard = shard
	e.hasShard = true
}

// addRange adds a scan or a clear. It reports whether any shard may have keys of the range.
func (e *extent) addRange(prefix []byte, sharding shardmap.Sharding) (isInAllShards bool) {
	e.hasRange = true
	if !hasCompleteTag(prefix) {
		return true
	}
	e.add(sharding.Shard(prefix))
	return false
}

// extentOf takes a request whose keys have their stored names.
func extentOf(q *flotillav1.Request, sharding shardmap.Sharding) (e extent) {
	for _, c := range q.Compares {
		e.add(sharding.Shard(c.GetKey()))
	}
	for _, op := range slices.Concat(q.Ops, q.Otherwise) {
		e.writes = e.writes || wire.IsWrite(op)
		switch o := op.GetOp().(type) {
		case *flotillav1.Op_Scan:
			e.scansAllShards = e.addRange(o.Scan.GetPrefix(), sharding) || e.scansAllShards
		case *flotillav1.Op_Clear:
			e.clearsAllShards = e.addRange(o.Clear.GetPrefix(), sharding) || e.clearsAllShards
		case *flotillav1.Op_Run:
			for key := range keyname.CommandKeys(o.Run) {
				e.add(sharding.Shard(key))
			}
			if !e.hasShard {
				e.shard = shardWithoutKeys(o.Run, sharding)
			}
		default:
			key, _ := wire.OpKey(op)
			e.add(sharding.Shard(key))
		}
	}
	return e
}

// responseOf converts the error of a forwarded request.
func responseOf(err error) *flotillav1.Response {
	r := &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: err.Error(), NoSpace: errors.Is(err, ErrNoSpace)}
	unknown, isUnknown := errors.AsType[*UnknownOutcomeError](err)
	failure, hasCode := errors.AsType[*callError](err)
	switch {
	case isUnknown:
		return &flotillav1.Response{Code: flotillav1.Code_UNKNOWN, Message: unknown.Cause.Error()}
	case hasCode && failure.code != flotillav1.Code_NOT_LEADER && failure.code != flotillav1.Code_MOVED:
		r.Code = failure.code
	case errors.Is(err, ErrInvalid):
		r.Code = flotillav1.Code_INVALID
	case errors.Is(err, ErrInternal):
		r.Code = flotillav1.Code_INTERNAL
	case errors.Is(err, ErrBusy):
		r.Code = flotillav1.Code_BUSY
	}
	return r
}

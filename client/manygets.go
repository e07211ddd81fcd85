package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/routing"
	"github.com/flotilla-kv/flotilla/raft"
)

// The router reads a few keys as of one moment by itself, and locks them if they keep changing. This file reads gets with
// a snapshot instead, if they are so many that locks would hold up writers, or if the router cannot lock them.

const (
	// lockedKeysMax is the most keys that a read may lock.
	lockedKeysMax = 256
	// spreadKeysMax is the number of keys in one request of a larger read.
	spreadKeysMax = 256
)

// mayReadManyGets reports whether readManyGets can answer a request, which names its keys as they are stored. It cannot
// answer those of a node that runs Redis commands, which need linearizable versions of pages.
func mayReadManyGets(c *Client, q *flotillav1.Request, lane *routing.Lane) bool {
	isOther := func(op *flotillav1.Op) bool {
		get := op.GetGet()
		return get == nil || get.AnyType || keyname.IsHidden(get.Key)
	}
	if n := len(q.Ops); n < 2 || n > limits.RequestOpsMax || len(q.Compares)+len(q.Otherwise)+len(q.Programs) > 0 || slices.ContainsFunc(q.Ops, isOther) {
		return false
	}
	m := c.Map()
	isPlain := q.Snapshot == nil && !q.Spread && !q.SkipSnapshot && q.Ticket == 0 && q.Consistency == flotillav1.Consistency_LINEARIZABLE
	// Later requests of a lane that is not serial would overtake the read.
	return isPlain && m != nil && m.Level >= protocol.Level9 && (lane == nil || lane.Serial)
}

// isTooLargeToLock reports whether such a request must not go to the router. One of a single shard takes no locks.
func isTooLargeToLock(c *Client, q *flotillav1.Request) bool {
	if len(q.Ops) <= lockedKeysMax {
		return false
	}
	c = withStoredNames(c)
	first := shardOfGet(c, q.Ops[0])
	return slices.ContainsFunc(q.Ops, func(get *flotillav1.Op) bool { return shardOfGet(c, get) != first })
}

// couldNotLock reports whether the router has given up a read because it needed locks.
func couldNotLock(err error) bool {
	return err != nil && (errors.Is(err, snapshot.ErrChanged) || refusals.Of(err) == refusals.ReadOnly)
}

// submitManyGets is readManyGets for Submit.
func submitManyGets(c *Client, q *flotillav1.Request, lane *routing.Lane, due deadline, done func(*flotillav1.Response, error)) {
	isRunning := c.goBackground(func() {
		ctx, cancel := context.WithTimeout(context.Background(), due.expires.Sub(c.options.Clock()))
		defer cancel()
		response, err := (*flotillav1.Response)(nil), settle(ctx, c, lane)
		if err == nil {
			response, err = readManyGets(ctx, c, q)
		}
		done(response, withCode(err))
	})
	if !isRunning {
		done(nil, withCode(ErrClosed))
	}
}

// readManyGets answers a request for which mayReadManyGets is true.
func readManyGets(ctx context.Context, c *Client, q *flotillav1.Request) (response *flotillav1.Response, err error) {
	c = withStoredNames(c)
	err = readTogether(ctx, c, scopeOfGets(c, q.Ops), func(at *Client) (err error) {
		response, err = getInSnapshot(ctx, at, q)
		return err
	})
	return response, err
}

// getInSnapshot answers a request with gets in any groups, for a client that has a snapshot.
func getInSnapshot(ctx context.Context, c *Client, q *flotillav1.Request) (*flotillav1.Response, error) {
	keysMax := spreadKeysMax
	if q.ReplyBytes > 0 {
		keysMax = len(q.Ops) // Each response may have that size, so there should be few.
	}
	parts := spreadGets(c, q.Ops, keysMax)
	requests := make([]*flotillav1.Request, len(parts))
	for i, part := range parts {
		requests[i] = &flotillav1.Request{Ops: part.wireOps, Spread: true, Follower: q.Follower, Owner: q.Owner, ReplyBytes: q.ReplyBytes}
	}
	return joinGets(q, parts, c.doAll(ctx, requests))
}

// joinGets returns the response to a request, given those to its parts.
func joinGets(q *flotillav1.Request, parts []*batchPart, answers []answer) (*flotillav1.Response, error) {
	response := &flotillav1.Response{Compared: true, Results: make([]*flotillav1.Result, len(q.Ops))}
	var bytes, withheldBytes uint64
	for i, a := range answers {
		switch results := a.response.GetResults(); {
		case a.err != nil:
			return nil, a.err
		case a.response.NeedBytes > 0:
			withheldBytes += a.response.NeedBytes
		case len(results) != len(parts[i].positions):
			return nil, fmt.Errorf("%w: got %d results for %d operations", ErrInternal, len(results), len(parts[i].positions))
		default:
			for j, position := range parts[i].positions {
				response.Results[position] = results[j]
				bytes += uint64(len(results[j].GetValue()))
			}
		}
		response.Moment = max(response.Moment, a.response.Moment)
	}
	switch {
	case bytes > limits.RequestResultBytesMax:
		return nil, fmt.Errorf("%w: the results pass %d bytes: ask for less at once", ErrInvalid, limits.RequestResultBytesMax)
	case withheldBytes > 0 || (q.ReplyBytes > 0 && bytes > q.ReplyBytes):
		return &flotillav1.Response{Code: flotillav1.Code_BUSY, NeedBytes: bytes + withheldBytes}, nil
	}
	return response, nil
}

func shardOfGet(c *Client, get *flotillav1.Op) uint32 { return shardOfKey(c, get.GetGet().Key) }

// shardOfKey needs a map.
func shardOfKey(c *Client, key []byte) uint32 {
	if c.database != noDatabase {
		key = keyname.InDatabase(c.database, key)
	}
	return uint32(c.Map().Sharding().Shard(key))
}

func scopeOfGets(c *Client, gets []*flotillav1.Op) snapshot.Scope {
	shards := make(map[uint32]bool)
	for _, get := range gets {
		shards[shardOfGet(c, get)] = true
	}
	if len(shards) == len(c.Map().Shards) {
		return snapshot.Scope{}
	}
	return snapshot.Scope{Shards: slices.Sorted(maps.Keys(shards))}
}

// spreadGets distributes gets over requests for the groups of the client's snapshot.
func spreadGets(c *Client, gets []*flotillav1.Op, keysMax int) (parts []*batchPart) {
	lastParts := make(map[raft.GroupID]*batchPart)
	for i, get := range gets {
		group := c.snapshot.Map.Shards[shardOfGet(c, get)].Group
		part := lastParts[group]
		if part == nil || len(part.positions) == keysMax {
			part = &batchPart{isSpread: true}
			parts = append(parts, part)
			lastParts[group] = part
		}
		part.positions = append(part.positions, i)
		part.wireOps = append(part.wireOps, get)
	}
	return parts
}

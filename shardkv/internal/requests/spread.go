package requests

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Spread lists the operations of a request that spans several shards of a group. It is sorted by shard, which is the
// order in which the operations are decoded and run.
type Spread []SpreadOp

// SpreadOp is the shard of an operation, and its index in the request.
type SpreadOp struct {
	Shard shardmap.ShardID
	Index int32
}

// RestoreOrder puts the results of a response into the order of the request.
func (s Spread) RestoreOrder(r *flotillav1.Response) {
	if len(r.Results) != len(s) {
		// A refusal has no results.
		return
	}
	var buf [16]*flotillav1.Result
	for i, result := range append(buf[:0], r.Results...) {
		r.Results[s[i].Index] = result
	}
}

// decodeSpread validates a spread request, and decodes it. A write becomes a Decide without participants.
func decodeSpread(q *flotillav1.Request, r Request, sharding shardmap.Sharding) (Request, error) {
	r.Spread = make(Spread, len(q.Ops))
	for i, op := range q.Ops {
		key, hasKey := wire.OpKey(op)
		if !hasKey {
			return Request{}, errors.New("a spread request may only have operations on keys")
		}
		r.Spread[i] = SpreadOp{sharding.Shard(key), int32(i)}
	}
	slices.SortFunc(r.Spread, func(a, b SpreadOp) int { return cmp.Or(cmp.Compare(a.Shard, b.Shard), cmp.Compare(a.Index, b.Index)) })
	c := txnChecker{checker: checker{sharding: sharding}}
	ops := make([]machine.Op, len(q.Ops))
	for i, spreadOp := range r.Spread {
		c.shard = spreadOp.Shard
		ops[i] = c.op(q.Ops[spreadOp.Index])
		c.hasWrites = c.hasWrites || !ops[i].IsReadOnly()
		if ops[i].MustSucceed {
			return Request{}, errors.New("a spread request must not have must_succeed")
		}
	}
	switch {
	case c.shard != r.Shard:
		return Request{}, fmt.Errorf("the request names shard %d, but the highest shard of its keys is %d", r.Shard, c.shard)
	case c.totalBytes > limits.RequestBytesMax:
		return Request{}, fmt.Errorf("the request has %d bytes of keys and values: the limit is %d", c.totalBytes, limits.RequestBytesMax)
	case c.hasWrites:
		r.Txn = &TxnStep{Command: &machine.Decide{Shard: r.Shard, Session: c.session(q.Session), Moment: q.Moment, Verdict: machine.VerdictComparesHold, Parts: r.Spread.parts(ops)}}
	default:
		r.Read.Ops = ops
	}
	r.Bytes = c.totalBytes
	return r, c.err
}

// parts divides the operations by their shards.
func (s Spread) parts(ops []machine.Op) []machine.TxnPart {
	parts := make([]machine.TxnPart, 0, min(len(s), 64))
	start := 0
	for i := range s {
		if i+1 == len(s) || s[i+1].Shard != s[i].Shard {
			parts = append(parts, machine.TxnPart{Shard: s[i].Shard, Ops: ops[start : i+1]})
			start = i + 1
		}
	}
	return parts
}

// Reads divides the operations of a read by their shards.
func (s Spread) Reads(ops []machine.Op) []PartRead {
	parts := s.parts(ops)
	reads := make([]PartRead, len(parts))
	for i, p := range parts {
		reads[i] = PartRead{Shard: p.Shard, Query: machine.Query{Ops: p.Ops}}
	}
	return reads
}

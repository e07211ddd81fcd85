package resp

import (
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A request that was refused, as a whole or in part, is replaced by smaller ones.

// byShard decodes the given commands of a frame into operations, and returns one request per shard.
func (r *request) byShard(items []item) (requests []*request) {
	r.unframe()
	ofShard := make(map[shardmap.ShardID]*request)
	for _, it := range items {
		if s := it.slot.script; s != nil {
			s.WasRefused()
		}
		to := ofShard[it.shard]
		if to == nil {
			to = newRequest(r.write, r.run)
			to.shards = append(to.shardSpace[:0], it.shard)
			ofShard[it.shard] = to
			requests = append(requests, to)
		}
		ops := r.req.Ops[it.first : it.first+it.n]
		to.add(&part{op: ops[0], more: ops[1:], item: it}, r.bytes/len(r.items))
	}
	return requests
}

func (r *request) split(shards int) []*request {
	if len(r.items) == 1 {
		return r.divide(shards)
	}
	requests := make([]*request, len(r.items))
	for i := range r.items {
		requests[i] = r.only(i, shards)
	}
	return requests
}

// only returns a separate request for item i.
func (r *request) only(i, shards int) *request {
	it := r.items[i]
	ops := r.req.Ops[it.first : it.first+it.n]
	one := newRequest(r.write, r.run)
	one.add(&part{op: ops[0], more: ops[1:], item: it}, r.bytes)
	one.sealed = !it.divisible()
	one.shards = r.shards
	if len(r.shards) > 1 {
		one.shards = nil
		for _, op := range ops {
			for _, key := range opKeys(op) {
				one.shards = append(one.shards, shardmap.Shard(key, shards))
			}
		}
		one.shards = distinct(one.shards)
		if len(one.shards) == 0 {
			// The command has no keys.
			one.shards = r.shards[:1:1]
		}
	}
	return one
}

// divide splits a single command into requests by shard and size. The command is then no longer atomic.
func (r *request) divide(shards int) []*request {
	var requests []*request
	// last holds the latest request for each shard.
	last := make(map[shardmap.ShardID]*request)
	it := r.items[0]
	it.slot.missing += len(r.req.Ops) - 1
	for i, op := range r.req.Ops {
		one := part{write: r.write, op: op, item: it}
		one.item.index += int32(i)
		key, _ := wire.Key(op)
		shard := shardmap.Shard(key, shards)
		bytes := len(key) + opBytes
		if it.shape.hasValue() {
			// The values did not fit into one response, so assume that they are large.
			bytes += max(int(it.guess), limits.RequestResultBytesMax/len(r.req.Ops))
		}
		into := last[shard]
		if into == nil || !into.accepts(&one, bytes) {
			into = newRequest(r.write, r.run)
			into.shards = append(into.shardSpace[:0], shard)
			last[shard] = into
			requests = append(requests, into)
		}
		into.add(&one, bytes)
	}
	return requests
}

// divisible reports whether the operations of an item may take effect one by one if they cannot take effect together.
func (it *item) divisible() bool {
	return it.n > 1 && (it.shape == shapeElement || it.shape == shapeCount)
}

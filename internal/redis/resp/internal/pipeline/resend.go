package pipeline

import (
	"cmp"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// sendAgain retries items (the commands in request r) that have had no effect: the group has refused them, their request was
// invalid, their response was dropped for lack of memory, or a script that was tried as a read must write. They keep their
// position, so no later command overtakes them. Either r itself waits for memory, or r ends and new requests replace it.
//
// A frame is a request whose commands the group runs or refuses one by one. A sealed request must not be split.
func (p *Pipeline) sendAgain(r *Request, items []item, a *Answer, out *Output) {
	r.unframe()
	switch {
	case r.Applied() || items[0].mustWrite:
		// These items were refused in a frame, or begin with a script that must write. Any others have run.
		r.state = max(r.state, requestEnded)
		p.replace(r, p.splitByShard(r, items))
	case a.DroppedBytes > 0 && (a.KeepTogether || r.IsSingleCommand() || r.sealed):
		r.DroppedBytes = a.DroppedBytes
		p.Dropped.add(r)
	default:
		// Separate requests keep an invalid command from failing the others. After a dropped response, they let the
		// caller fetch the next reply without also fetching many others.
		pieces := p.split(r, a.Sharding)
		if a.DroppedBytes > 0 {
			for _, piece := range pieces {
				piece.DroppedBytes = a.DroppedBytes/len(pieces) + 1
			}
		}
		r.state = requestEnded
		p.replace(r, pieces)
	}
}

// replace queues pieces, which carry operations of r, between r and the requests that wait for r.
func (p *Pipeline) replace(r *Request, pieces []*Request) {
	successors := slices.Clone(r.next)
	tails := make(map[shardmap.ShardID]tail, len(r.Shards))
	for i, shard := range r.Shards {
		tails[shard] = tail{r, i, p.tails[shard].crossingNumber}
	}
	for _, piece := range pieces {
		p.ops += piece.Ops
		piece.ArrivedAt = r.ArrivedAt
		piece.lastArrivedAt = r.lastArrivedAt
		piece.Message.Shard = uint64(piece.Shards[0])
		piece.isWakeup = r.isWakeup
		// The pieces of a request that was refused as a whole must not be put together again.
		piece.staysApart = r.staysApart || !r.Applied()
		for _, shard := range piece.Shards {
			tails[shard] = tails[shard].extend(piece)
		}
	}
	for i, shard := range r.Shards {
		t := tails[shard]
		t.request.next[t.index] = successors[i]
		if successors[i] == nil {
			p.tails[shard] = t
		}
	}
}

// part turns an item back into a part with the given operations and size.
func (it *item) part(ops []*flotillav1.Op, bytes int) Part {
	return Part{
		Shard: it.shard, Op: ops[0], MoreOps: ops[1:], Bytes: bytes,
		ValueBytes: int(it.valueBytes), Target: it.target, IsTrial: it.isTrial,
	}
}

// splitByShard returns one request for each shard of the given items, or a single one if r is a cross-shard request.
func (p *Pipeline) splitByShard(r *Request, items []item) (pieces []*Request) {
	byShard := make(map[shardmap.ShardID]*Request)
	for i := range items {
		it := &items[i]
		shard := r.queueOf(it)
		piece := byShard[shard]
		if piece == nil {
			piece = p.newRequest(r.IsWrite || it.mustWrite, r.IsRun)
			piece.Shards = append(piece.Shards, shard)
			if r.isCrossShard() {
				piece.Shards = append(piece.Shards, r.Shards[1:]...)
			}
			byShard[shard] = piece
			pieces = append(pieces, piece)
		}
		part := it.part(r.opsOf(it), r.Bytes/len(r.items))
		if piece.IsWrite && part.IsTrial {
			part.makeWrite()
		}
		piece.add(&part, it.number)
	}
	return pieces
}

// splittable reports whether split can make smaller requests of r.
func (r *Request) splittable() bool { return !r.sealed && len(r.items) > 1 }

// split returns one request for each part of r.
func (p *Pipeline) split(r *Request, sharding shardmap.Sharding) []*Request {
	pieces := make([]*Request, len(r.items))
	for i := range r.items {
		pieces[i] = p.isolate(r, &r.items[i], sharding)
	}
	return pieces
}

// isolate returns a separate request for an item of r.
func (p *Pipeline) isolate(r *Request, it *item, sharding shardmap.Sharding) *Request {
	ops := r.opsOf(it)
	part := it.part(ops, r.Bytes)
	piece := p.newRequest(r.IsWrite, r.IsRun)
	piece.add(&part, it.number)
	piece.sealed = true
	if len(r.Shards) > 1 {
		for _, op := range ops {
			for _, key := range Keys(op) {
				piece.Shards = append(piece.Shards, sharding.Shard(key))
			}
		}
		piece.Shards = DistinctShards(piece.Shards)
	}
	if len(piece.Shards) == 0 {
		// Either r has only one shard, or the command has no keys.
		piece.Shards = append(piece.Shards, r.Shards[0])
	}
	return piece
}

// DroppedQueue is a queue of requests whose responses were dropped for lack of memory, in the order of their commands. They
// wait for nothing else. The caller pops each of them, and then submits it again or passes it to Pipeline.Fail.
type DroppedQueue struct{ requests []*Request }

// Len returns the number of requests in the queue.
func (q *DroppedQueue) Len() int { return len(q.requests) }

// First returns the request with the earliest command. The queue must not be empty.
func (q *DroppedQueue) First() *Request { return q.requests[0] }

// Pop removes and returns the first request.
func (q *DroppedQueue) Pop() *Request {
	r := q.requests[0]
	q.requests[0] = nil
	q.requests = q.requests[1:]
	return r
}

func (q *DroppedQueue) add(r *Request) {
	i, _ := slices.BinarySearchFunc(q.requests, r, func(a, b *Request) int {
		return cmp.Compare(a.items[0].number, b.items[0].number)
	})
	q.requests = slices.Insert(q.requests, i, r)
}

package shardscan

import (
	"errors"
	"maps"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// runsMin is into how many runs all shards are cut at least, so that a scan of much data keeps the nodes busy.
const runsMin = 64

// Order returns the shards in [from, to), those of a group together and ascending.
func Order(m *shardmap.Map, from, to int) []uint32 {
	order := make([]uint32, 0, to-from)
	if m.Level < protocol.Level4 {
		for shard := from; shard < to; shard++ {
			order = append(order, uint32(shard))
		}
		return order
	}
	byGroup := make(map[raft.GroupID][]uint32)
	for shard := from; shard < to; shard++ {
		group := m.Shards[shard].Group
		byGroup[group] = append(byGroup[group], uint32(shard))
	}
	for _, group := range slices.Sorted(maps.Keys(byGroup)) {
		order = append(order, byGroup[group]...)
	}
	return order
}

// Cut returns the first shards, as many as may share a request, and the rest. There must be a shard.
func Cut(m *shardmap.Map, shards []uint32) (run, rest []uint32) {
	n, group := 1, m.Shards[shards[0]].Group
	if m.Level >= protocol.Level4 {
		most := min(len(shards), len(m.Shards)/runsMin)
		for n < most && shards[n] > shards[n-1] && m.Shards[shards[n]].Group == group {
			n++
		}
	}
	return shards[:n:n], shards[n:]
}

// Ask makes a request with a single scan one for a run, and returns it. The node stops when it has found so many keys;
// 0 means its own limit.
func Ask(q *flotillav1.Request, run []uint32, keys int) *flotillav1.Request {
	q.Shard = uint64(run[0])
	if len(run) > 1 {
		q.Further = &flotillav1.FurtherShards{Shards: run[1:], Keys: uint32(keys)}
	}
	return q
}

// Page is the result of one shard.
type Page struct {
	Index int // of the shard in the run
	*flotillav1.Result
}

var errMisfit = errors.New("the response does not fit the scan")

// Read returns the pages in the response for a run, in its order, and how many of its shards were scanned. Only the
// first shard always has a page. A count is right only as the sum of all pages.
func Read(run []uint32, r *flotillav1.Response) (pages []Page, done int, err error) {
	if len(r.GetResults()) != 1 || uint64(r.GetFurtherDone()) >= uint64(len(run)) {
		return nil, 0, errMisfit
	}
	pages, done = append(make([]Page, 0, 1+len(r.Parts)), Page{0, r.Results[0]}), 1+int(r.FurtherDone)
	i := 0
	for _, part := range r.Parts {
		for i++; i < done && uint64(run[i]) != part.GetShard(); {
			i++
		}
		if i >= done || len(part.GetResults()) != 1 {
			return nil, 0, errMisfit
		}
		pages = append(pages, Page{i, part.Results[0]})
	}
	return pages, done, nil
}

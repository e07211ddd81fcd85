package client

import (
	"container/heap"
	"context"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Any shard may have the first key of a scan, so all must be asked. If there are many shards, a scan with a small limit
// of n keys asks them in three waves. Once it has n keys, no key after the nth can be in the result. So the nth key
// becomes the end of the range for the next wave, and most shards return nothing. The price is two more round trips.

// waveShardsMin is the number of shards below which waves are not worth their round trips.
const waveShardsMin = 64

// readFirstPages reads the first page of every shard. Only shards with keys get a cursor.
func (s *scanMerger) readFirstPages(ctx context.Context, m *shardmap.Map, shards []uint32) error {
	n := len(shards)
	limit := s.spec.limit
	if n == 1 {
		return s.readWave(ctx, m, shards, s.clampPageSize(scanPageMax))
	}
	pageSize := s.clampPageSize(scanFirstPageKeys)
	if n < waveShardsMin || limit <= 0 || limit > n/4*pageSize {
		return s.readWave(ctx, m, shards, pageSize)
	}
	for _, wave := range [][]uint32{shards[:n/16], shards[n/16 : n/4], shards[n/4:]} {
		if err := s.readWave(ctx, m, wave, min(pageSize, 2+limit/len(wave))); err != nil {
			return err
		}
		s.narrow()
	}
	return nil
}

// narrow shortens the range if the cursors have enough keys for the limit. No request may be in progress.
func (s *scanMerger) narrow() {
	var keys []string
	for _, cur := range s.heap.cursors {
		for _, item := range cur.items {
			keys = append(keys, item.Key)
		}
	}
	if len(keys) < s.spec.limit {
		return
	}
	slices.Sort(keys)
	if s.spec.reverse {
		slices.Reverse(keys)
	}
	lastKey := keys[s.spec.limit-1]
	s.spec.stopBefore(lastKey) // A cursor has this key already.
	for _, cur := range s.heap.cursors {
		if !s.spec.precedes(string(cur.nextStart), lastKey) {
			cur.nextStart = nil
		}
	}
}

// readWave reads first pages of at most pageSize keys from some shards, and adds their cursors to the heap.
func (s *scanMerger) readWave(ctx context.Context, m *shardmap.Map, shards []uint32, pageSize int) error {
	var pendingReads []chan firstPages
	for len(shards) > 0 {
		groupShards, rest := shardscan.CutRun(m, shards)
		result := make(chan firstPages, 1)
		pendingReads = append(pendingReads, result)
		shards = rest
		s.fetches.Go(func() {
			select {
			case s.slots <- struct{}{}:
				defer func() { <-s.slots }()
				result <- s.readGroupShards(ctx, groupShards, pageSize)
			case <-ctx.Done():
				result <- firstPages{err: ctx.Err()}
			}
		})
	}
	for _, result := range pendingReads {
		pages := <-result
		if pages.err != nil {
			return pages.err
		}
		for _, cur := range pages.cursors {
			if err := s.fill(ctx, cur); err != nil {
				return err
			}
			if len(cur.items) > 0 {
				s.heap.cursors = append(s.heap.cursors, cur)
			}
		}
	}
	heap.Init(&s.heap)
	return nil
}

// firstPages is the result of readGroupShards. It has a cursor for each shard that may have keys.
type firstPages struct {
	cursors []*cursor
	err     error
}

// readGroupShards reads the first pages of some shards of a group.
func (s *scanMerger) readGroupShards(ctx context.Context, groupShards []uint32, pageSize int) (firstRead firstPages) {
	for len(groupShards) > 0 {
		q := shardscan.AddRun(s.spec.request(0 /* shard */, nil /* from */, pageSize), groupShards, 0 /* keysMax */)
		response, err := s.client.do(ctx, q)
		pages, shardsDone, err := pagesOf(groupShards, answer{response, err})
		if err != nil {
			return firstPages{err: err}
		}
		for _, result := range pages {
			p := s.client.completePage(ctx, q, result.Result)
			if p.err != nil {
				return firstPages{err: p.err}
			}
			if len(p.items) > 0 || p.nextStart != nil {
				shard := shardmap.ShardID(groupShards[result.Index])
				nextSize := s.clampPageSize(min(pageSize*4, scanPageMax))
				firstRead.cursors = append(firstRead.cursors, &cursor{shard: shard, items: p.items, nextStart: p.nextStart, pageSize: nextSize})
			}
		}
		groupShards = groupShards[shardsDone:]
	}
	return firstRead
}

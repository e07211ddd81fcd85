package client

import (
	"cmp"
	"container/heap"
	"context"
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file reads the first page of a scan from each shard, unless a node has already merged that shard with others of its
// group (scan_merged.go). A run is a list of shards of one group that share a request.
//
// Any shard may have the first key of a scan, so all must be asked. If there are many shards, a scan with a small limit of
// n keys asks them in three waves: a sixteenth, the rest of a quarter, and all others. Once it has n keys, the nth becomes
// the end of the range for the next wave, so most shards return nothing. The price is two more round trips.
//
// That halves the servers' CPU for a Scan with Limit(100) on values of 1,000 bytes, after "flotilla init --shards 256
// --groups 64". To compare, raise waveShardsMin.

// waveShardsMin is the number of shards below which waves are not worth their round trips.
const waveShardsMin = 64

// readFirstPages reads the first page of each given shard. Only shards with keys get a cursor.
func (s *scanMerger) readFirstPages(ctx context.Context, shards []uint32) error {
	n := len(shards)
	limit := s.spec.limit
	if n == 1 {
		return s.readWave(ctx, shards, nil /* from */, s.clampPageSize(scanPageMax))
	}
	pageSize := s.clampPageSize(scanFirstPageKeys)
	if n < waveShardsMin || limit <= 0 || limit > n/4*pageSize {
		return s.readWave(ctx, shards, nil /* from */, pageSize)
	}
	for _, wave := range [][]uint32{shards[:n/16], shards[n/16 : n/4], shards[n/4:]} {
		if err := s.readWave(ctx, wave, nil /* from */, min(pageSize, 2+limit/len(wave))); err != nil {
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

// readWave reads pages of at most pageSize keys from some shards, and adds their cursors to the heap. from is as in
// scanSpec.request.
func (s *scanMerger) readWave(ctx context.Context, shards []uint32, from []byte, pageSize int) error {
	pages := s.readRuns(shardscan.Runs(s.shardMap, shards), func(run []uint32) firstPages {
		return s.readGroupShards(ctx, run, from, pageSize)
	})
	return s.addCursors(ctx, pages)
}

// readRuns calls the function read for all runs concurrently, and joins the results.
func (s *scanMerger) readRuns(runs [][]uint32, read func(run []uint32) firstPages) (all firstPages) {
	pendingReads := make([]chan firstPages, len(runs))
	for i, run := range runs {
		pendingReads[i] = make(chan firstPages, 1)
		s.window.start(func() { pendingReads[i] <- read(run) })
	}
	for _, result := range pendingReads {
		pages := <-result
		// After a change, wait for the other groups. Their responses have the positions for the next attempt.
		if pages.err != nil && !errors.Is(pages.err, snapshot.ErrChanged) {
			return pages
		}
		all.err = cmp.Or(all.err, pages.err)
		all.cursors = append(all.cursors, pages.cursors...)
		all.unread = append(all.unread, pages.unread...)
	}
	return all
}

// addCursors adds the cursors that may have keys to the heap.
func (s *scanMerger) addCursors(ctx context.Context, pages firstPages) error {
	for _, cur := range pages.cursors {
		if cur.mergedShards == nil {
			if err := s.fill(ctx, cur); err != nil {
				return err
			}
		}
		if len(cur.items) > 0 || cur.nextStart != nil {
			heap.Push(&s.heap, cur)
		}
	}
	return pages.err
}

// firstPages is the result of reading from several shards. It has a cursor for each shard that may have keys.
type firstPages struct {
	cursors []*cursor
	// unread lists the shards that the nodes have left out.
	unread []uint32
	err    error
}

// readGroupShards reads a page of each of some shards of a group.
func (s *scanMerger) readGroupShards(ctx context.Context, groupShards []uint32, from []byte, pageSize int) (all firstPages) {
	for len(groupShards) > 0 {
		pages := s.readRun(ctx, shardscan.AddRun(s.spec.request(0 /* shard */, from, pageSize), groupShards, 0 /* keysMax */), groupShards)
		if pages.err != nil {
			return pages
		}
		all.cursors = append(all.cursors, pages.cursors...)
		groupShards = pages.unread
	}
	return all
}

// readRun sends a request for the given shards.
func (s *scanMerger) readRun(ctx context.Context, q *flotillav1.Request, run []uint32) firstPages {
	a := s.send(ctx, q)
	pages, shardsDone, err := pagesOf(run, a)
	if err != nil {
		return firstPages{err: err}
	}
	read := firstPages{unread: run[shardsDone:]}
	for _, result := range pages {
		p := s.client.completePage(ctx, q, result.Result)
		if p.err != nil {
			return firstPages{err: p.err}
		}
		if len(p.items) == 0 && p.nextStart == nil {
			continue
		}
		cur := &cursor{shard: shardmap.ShardID(run[result.Index]), items: p.items, nextStart: p.nextStart}
		if a.response.FurtherMerged {
			cur.mergedShards = run[:shardsDone]
			cur.pageSize = 2 * int(q.GetFurther().GetKeys())
		} else {
			cur.pageSize = s.clampPageSize(min(4*int(q.Ops[0].GetScan().Limit), scanPageMax))
		}
		read.cursors = append(read.cursors, cur)
	}
	return read
}

package client

import (
	"container/heap"
	"context"
	"math"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
)

// A scan merges the sorted keys of all shards, with a heap of cursors. To save requests, it first asks one node of each
// group to merge the keys of the group's shards (a run) into one page. That costs a look-up for each key instead of a seek
// for each shard, so it pays only while there are few keys:
//
//   - With a limit of up to two keys for each shard, a group returns its first keys. Its cursor stays in the heap when
//     these are used up, and reads a further page only if it comes first again.
//   - Otherwise a group returns all its keys if they are few, and else declines.
//
// The shards that a merged page does not cover get a cursor each.

// begin reads the first pages of a scan.
func (s *scanMerger) begin(ctx context.Context, shards []uint32) error {
	mergedRuns, others := shardscan.SplitByGroup(s.shardMap, shards)
	merged := s.readRuns(mergedRuns, func(run []uint32) firstPages { return s.readMerged(ctx, run, nil /* from */, 0 /* keysMin */) })
	if merged.err != nil {
		return merged.err
	}
	if s.spec.mustBeShort && merged.estimateKeys(len(shards)-len(others)) > bufferedKeysMax {
		return errLongScan
	}
	// This comes first, because narrowing the range needs a heap whose cursors all have keys.
	if err := s.readFirstPages(ctx, append(others, merged.unread...)); err != nil {
		return err
	}
	return s.addCursors(ctx, merged)
}

// estimateKeys returns about how many keys the shards have that were asked for merged pages. A group that declines
// returns the first pages of a few shards, which are a sample.
func (p firstPages) estimateKeys(shardsAsked int) (keys int) {
	if len(p.unread) == 0 {
		return 0
	}
	for _, cur := range p.cursors {
		keys += len(cur.items)
	}
	return keys * shardsAsked / (shardsAsked - len(p.unread))
}

// readMerged asks for a merged page of some shards of a group. from is as in scanSpec.request.
func (s *scanMerger) readMerged(ctx context.Context, run []uint32, from []byte, keysMin int) firstPages {
	merge, keys := flotillav1.FurtherShards_MERGE_IF_ALL_FIT, shardscan.FewKeys(run)
	if shardCount := len(s.shardMap.Shards); s.spec.limit > 0 && s.spec.limit <= 2*shardCount {
		keysLeft := s.spec.limit - s.yielded
		merge = flotillav1.FurtherShards_MERGE_FIRST_KEYS
		keys = min(keysLeft, max(keysMin, shareOf(keysLeft, len(run), shardCount)))
	}
	q := s.spec.request(0 /* shard */, from, s.clampPageSize(scanFirstPageKeys))
	return s.readRun(ctx, shardscan.AddMergedRun(q, run, merge, keys), run)
}

// shareOf returns how many of the first keys some of the shards probably have at most: the mean, and one and a half
// standard deviations.
func shareOf(keys, shards, shardCount int) int {
	mean := float64(keys) * float64(shards) / float64(shardCount)
	return int(mean+1.5*math.Sqrt(mean)) + 1
}

// fillMerged reads further merged pages until the first cursor of the heap has an item, or the heap is empty.
func (s *scanMerger) fillMerged(ctx context.Context) error {
	for s.heap.Len() > 0 && len(s.heap.cursors[0].items) == 0 {
		cur := heap.Pop(&s.heap).(*cursor)
		pages := s.readMerged(ctx, cur.mergedShards, cur.nextStart, cur.pageSize)
		if err := s.addCursors(ctx, pages); err != nil {
			return err
		}
		if err := s.readWave(ctx, pages.unread, cur.nextStart, s.clampPageSize(scanFirstPageKeys)); err != nil {
			return err
		}
	}
	return nil
}

package shardkv

import (
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/names"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// declinedShardsMax is the number of further shards that a scan reads if it does not merge them. The caller asks for
// the others with several requests, which can run at the same time.
const declinedShardsMax = 15

// ScanStats describes the scans of several shards, and the cache of names that serves them.
type ScanStats struct {
	// Merged counts the merged pages. Declined counts the requests for one that got a page for each shard instead.
	Merged, Declined uint64
	// Seeks counts the shards in which scans of several shards and loads of the cache had to seek.
	Seeks uint64
	// NamesRead counts the names that were read from the store because they were not cached.
	NamesRead uint64
	// CacheBytes is the memory of the cache, CacheBytesMax its limit, and CachedNames the number of its names.
	CacheBytes, CacheBytesMax, CachedNames int64
	// Loads and Drops count the ranges that have entered and left the cache.
	Loads, Drops uint64
}

// scanState is what the scans of a node share.
type scanState struct {
	names                           machine.NameCaches
	merged, declined, shardsScanned atomic.Uint64
	// periodBegunAt is when the current period of the cache began. Only dropIdleNames uses it.
	periodBegunAt time.Time
}

func (s *scanState) stats() ScanStats {
	cache := s.names.Budget.Stats()
	return ScanStats{
		Merged: s.merged.Load(), Declined: s.declined.Load(), Seeks: s.shardsScanned.Load() + s.names.Seeks.Load(),
		NamesRead:  s.names.NamesRead.Load(),
		CacheBytes: cache.Bytes, CacheBytesMax: cache.BytesMax, CachedNames: cache.Names, Loads: cache.Loads, Drops: cache.Drops,
	}
}

func (s *scanState) dropIdleNames(now time.Time) {
	if now.Sub(s.periodBegunAt) >= names.Period {
		s.periodBegunAt = now
		s.names.Budget.EndPeriod()
	}
}

// planMerge sets r.merged if the request asks for a merged page, and its range allows one.
func (r *read) planMerge() {
	further := r.furtherShards
	if further == nil || further.Merge == flotillav1.FurtherShards_MERGE_NEVER {
		return
	}
	span := r.request.Ops[0].Span
	span.Limit = further.KeysMax
	if further.ByShard && span.CountOnly {
		// The keys tell their shards.
		span.CountOnly = false
		span.KeysOnly = true
	}
	r.merged = machine.NewMergedScan(&r.group.machine.state.Names, span, further.Merge == flotillav1.FurtherShards_MERGE_IF_ALL_FIT)
	if r.merged == nil {
		r.declineMerge()
	}
}

// declineMerge turns the read into a scan of its first few shards.
func (r *read) declineMerge() {
	r.merged = nil
	r.furtherShards.Shards = r.furtherShards.Shards[:min(len(r.furtherShards.Shards), declinedShardsMax)]
	r.group.server.scans.declined.Add(1)
}

// isShortMerge reports whether a scan of several shards costs no more than a short scan of one.
func (r *read) isShortMerge() bool { return r.merged != nil && r.merged.IsShort(shortScanKeys) }

// sharesReader reports whether the read runs among those of other clients, so that it must not take long.
func (r *read) sharesReader() bool { return !r.detached.isLong && !r.group.server.options.Manual }

// loadNames fills the cache for a merged scan.
func (r *read) loadNames() {
	if r.merged == nil || r.sharesReader() {
		return
	}
	shardsScanned := 1 + len(r.furtherShards.Shards)
	if len(r.furtherShards.Shards) == requests.FurtherShardsMax {
		// The group has too many shards for one request. The scan's other requests will need the same names.
		shardsScanned = shardmap.ShardsMax
	}
	r.merged.Load(r.group.view, shardsScanned)
}

// answerMerged answers with one page for the request's shard, which has the given incarnation, and for further ones. It
// returns false if the shards must be scanned one by one.
func (r *read) answerMerged(view *statestore.View, groupTime int64, applied raft.Index, first machine.Incarnation) (isHandled bool) {
	s := r.group.server
	copies, err := r.mergedCopies(view, applied, first)
	if err != nil {
		r.fail(r.shard, err)
		return true
	}
	source := machine.MergeSource{
		Replica: r.group.replica, View: view, Index: applied, Time: groupTime,
		Copies: copies, Sharding: s.options.sharding(), ShardsAsked: 1 + len(r.furtherShards.Shards),
	}
	if r.sharesReader() {
		source.LookUpsMax = 2 * shortScanKeys
	}
	page, ok, err := r.merged.Run(source)
	switch {
	case err != nil && !errors.Is(err, machine.ErrNotShort):
		r.fail(r.shard, err)
		return true
	case !ok && r.sharesReader():
		r.detached.isLong = true
		r.detach(memoryNeeds{})
		return true
	case !ok:
		return false
	}
	if s.options.Manual {
		// Simulations check that the cache lacks no name.
		if err := r.merged.Verify(source, page); err != nil {
			assert.Failed("group %d: %v", r.group.id, err)
		}
	}
	if !r.waitsForTimeCommit(page.EarliestExpiry) {
		s.scans.merged.Add(1)
		r.group.meter.countMergedPage(page.Pairs, source.Sharding, r.measure())
		r.reply(r.mergedResponse(&page.Result, &source))
	}
	return true
}

func (r *read) measure() measure {
	if r.call.nearby {
		return localReadOps
	}
	return readOps
}

// mergedCopies returns the copies that a merged page covers. Like scanFurther, it stops before a shard that the group
// does not serve, or in which a key of the range is locked.
func (r *read) mergedCopies(view *statestore.View, applied raft.Index, first machine.Incarnation) ([]machine.Copy, error) {
	further := r.furtherShards.Shards
	copies := append(make([]machine.Copy, 0, 1+len(further)), machine.Copy{Shard: r.shard, Incarnation: first})
	for len(copies) <= len(further) {
		copies = r.group.machine.owned.appendUnlocked(copies, applied, further[len(copies)-1:])
		if len(copies) > len(further) {
			break
		}
		shard := shardmap.ShardID(further[len(copies)-1])
		record, isUnlocked, err := r.shardRecord(view, applied, shard)
		c := machine.Copy{Shard: shard, Incarnation: record.Incarnation}
		isLocked := false
		if err == nil && !isUnlocked {
			_, isLocked, err = machine.FindLockedKey(view, c, r.returnsKey)
		}
		if err != nil || isLocked || !record.State.Serves() {
			return copies, err
		}
		copies = append(copies, c)
	}
	return copies, nil
}

// returnsKey reports whether the caller of a scan could get a key. Stopping before the lock of a key that the user may
// not read would reveal that key.
func (r *read) returnsKey(key []byte) bool {
	return r.request.Ops[0].Span.Contains(key) && (r.call.filter == nil || r.call.filter.mayRead(key))
}

func (r *read) mergedResponse(result *machine.Result, source *machine.MergeSource) *flotillav1.Response {
	if r.furtherShards.ByShard && r.request.Ops[0].Span.CountOnly {
		return r.countsByShard(result.Pairs, source)
	}
	response := requests.EncodeAnswer(&machine.Answer{Compared: true, Results: []machine.Result{*result}}, r.call.id)
	response.FurtherDone = uint32(len(source.Copies) - 1)
	response.FurtherMerged = true
	return response
}

// countsByShard returns the response that counting in each shard would give, if pairs has all their keys.
func (r *read) countsByShard(pairs []machine.Pair, source *machine.MergeSource) *flotillav1.Response {
	counts := make(map[shardmap.ShardID]uint64, len(pairs))
	for i := range pairs {
		counts[source.Sharding.Shard(pairs[i].Key)]++
	}
	response := requests.EncodeAnswer(&machine.Answer{Compared: true, Results: []machine.Result{{Count: counts[r.shard]}}}, r.call.id)
	response.FurtherDone = uint32(len(source.Copies) - 1)
	delete(counts, r.shard)
	for _, shard := range slices.Sorted(maps.Keys(counts)) {
		response.Parts = append(response.Parts, requests.EncodeFurtherResult(uint32(shard), &machine.Result{Count: counts[shard]}))
	}
	return response
}

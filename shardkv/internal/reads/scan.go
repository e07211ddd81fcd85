package reads

import (
	"errors"
	"maps"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/assert"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// ShortScanKeys is the number of keys up to which a scan counts as short. It then costs no more than a frame of reads.
const ShortScanKeys = 64

// declinedShardsMax is the number of further shards that a scan reads if it cannot merge them. The caller asks for
// the others with several requests, which can run at the same time.
const declinedShardsMax = 15

// scan reads one key range in the request's shard and in further ones. It returns either one sorted batch of keys for all
// shards (a merged page), or a page for each shard. It ends before a shard with an obstacle, such as a locked key or a
// shard that is not served here. The caller's next request begins there, and is redirected or waits.
type scan struct {
	shard   shardmap.ShardID
	query   machine.Query
	further *requests.FurtherShards
	// merged is set as long as the scan may get one page for all its shards.
	merged *machine.MergedScan
}

func newScan(replica *Replica, decoded *requests.Request) (Read, Effort) {
	r := &scan{shard: decoded.Shard, query: decoded.Read.Clone(), further: decoded.FurtherShards}
	if r.wantsMerge() {
		span := r.query.Ops[0].Span
		span.Limit = r.further.KeysMax
		if r.countsByShard() {
			// The keys tell their shards.
			span.CountOnly = false
			span.KeysOnly = true
		}
		r.merged = machine.NewMergedScan(replica.Names, span, r.further.Merge == flotillav1.FurtherShards_MERGE_IF_ALL_FIT)
	}
	return r, Effort{IsLong: r.merged == nil || !r.merged.IsShort(ShortScanKeys), IsScan: true, IsWideScan: true}
}

// FurtherShards returns the shards that a scan may read besides that of its request.
func FurtherShards(r Read) []uint32 {
	if r, ok := r.(*scan); ok {
		return r.further.Shards
	}
	return nil
}

func (r *scan) wantsMerge() bool    { return r.further.Merge != flotillav1.FurtherShards_MERGE_NEVER }
func (r *scan) countsByShard() bool { return r.further.ByShard && r.query.Ops[0].Span.CountOnly }

func (r *scan) Prefetch(*Replica, *statestore.Prefetcher) {}

// Prepare fills the cache of names for a merged page.
func (r *scan) Prepare(replica *Replica, effort Effort) {
	if r.merged == nil || !effort.IsLong {
		return
	}
	shardsScanned := 1 + len(r.further.Shards)
	if len(r.further.Shards) == requests.FurtherShardsMax {
		// The group has too many shards for one request. The scan's other requests will need the same names.
		shardsScanned = shardmap.ShardsMax
	}
	r.merged.Load(replica.OpenView, shardsScanned)
}

func (r *scan) run(s *Source) Outcome {
	first, o := s.open(r.shard, &r.query, recentLocks)
	if o.Kind != noObstacle {
		o.LockFound.Keys = []machine.TxnPart{*r.query.Part(r.shard)}
		return o
	}
	copies, err := s.openFurther(first.Copy, r.further.Shards, &r.query)
	if err != nil {
		return failed(err)
	}
	if r.merged != nil {
		if outcome, ok := r.merge(s, copies); ok {
			return outcome
		}
		r.merged = nil
	}
	if r.wantsMerge() {
		s.Load.IsDeclined = true
		copies = copies[:min(len(copies), 1+declinedShardsMax)]
	}
	return r.scanEach(s, copies)
}

// merge reads one page for all copies. ok is false if they must be scanned one by one.
func (r *scan) merge(s *Source, copies []machine.Copy) (_ Outcome, ok bool) {
	source := machine.MergeSource{
		Replica: s.replica.Store, View: s.view, Index: s.applied, Time: s.state.Time,
		Copies: copies, Sharding: s.replica.Sharding(), ShardsAsked: 1 + len(r.further.Shards),
	}
	if !s.attempt.IsLong {
		source.LookUpsMax = 2 * ShortScanKeys
	}
	page, ok, err := r.merged.Run(source)
	switch {
	case err != nil && !errors.Is(err, machine.ErrNotShort):
		return failed(err), true
	case !ok && !s.attempt.IsLong:
		return Outcome{Kind: NeedsResources}, true
	case !ok:
		return Outcome{}, false
	case s.replica.ChecksNames:
		if err := r.merged.Verify(source, page); err != nil {
			assert.Failed("group %d: %v", s.replica.Group, err)
		}
	}
	s.noteExpiry(page.EarliestExpiry)
	s.Load.IsMerged = true
	for _, p := range page.Pairs {
		s.Load.add(source.Sharding.Shard(p.Key), len(p.Key)+len(p.Value))
	}
	var response *flotillav1.Response
	if r.countsByShard() {
		response = r.encodeCounts(s.Load.Shards)
	} else {
		response = encodeResult(page.Result)
		response.FurtherMerged = true
	}
	response.FurtherDone = uint32(len(copies) - 1)
	return respond(response), true
}

func encodeResult(result machine.Result) *flotillav1.Response {
	return requests.EncodeAnswer(&machine.Answer{Compared: true, Results: []machine.Result{result}}, 0)
}

// encodeCounts returns the response that counting in each shard would give. keys has an element for each key.
func (r *scan) encodeCounts(keys []ShardLoad) *flotillav1.Response {
	counts := make(map[shardmap.ShardID]uint64, len(keys))
	for _, key := range keys {
		counts[key.Shard]++
	}
	response := encodeResult(machine.Result{Count: counts[r.shard]})
	delete(counts, r.shard)
	for _, shard := range slices.Sorted(maps.Keys(counts)) {
		response.Parts = append(response.Parts, requests.EncodeFurtherResult(uint32(shard), &machine.Result{Count: counts[shard]}))
	}
	return response
}

// scanEach reads a page of each copy, until the response is full.
func (r *scan) scanEach(s *Source, copies []machine.Copy) Outcome {
	pages := machine.NewMultiShardScan(s.view, s.state.Time, r.query.Ops[0].Span, r.further.KeysMax, r.shard, copies[len(copies)-1].Shard)
	result, err := pages.Scan(copies[0])
	response := encodeResult(result)
	s.Load.add(r.shard, requests.ResponseBytes(response))
	for i := 1; i < len(copies) && err == nil && !pages.Full(); i++ {
		result, err = pages.Scan(copies[i])
		response.FurtherDone++
		if needsOwnCount := r.further.ByShard && result.Count > 0; needsOwnCount || len(result.Pairs)+len(result.Next) > 0 {
			response.Parts = append(response.Parts, requests.EncodeFurtherResult(uint32(copies[i].Shard), &result))
		} else {
			response.Results[0].Count += result.Count
		}
	}
	if err := errors.Join(err, pages.Close()); err != nil {
		return failed(err)
	}
	s.noteExpiry(pages.EarliestExpiry)
	s.Load.Seeks = 1 + int(response.FurtherDone)
	return respond(response)
}

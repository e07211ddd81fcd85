package machine

import (
	"bytes"
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/names"
)

// The store sorts keys by shard first. To spare scans a seek in every shard, a replica caches the key names of scanned
// ranges in sorted order (package names). This file keeps that cache up to date with writes, and fills its gaps from the
// store, which is called a load. A copy is a shard as this replica stores it.

const (
	// loadUnitBytes is how many bytes of table files the smallest load reads in each copy. Larger loads read multiples of
	// this unit. It is half a block, so it adds little to the cost of the seek.
	loadUnitBytes = 8 << 10
	// loadBytesMax limits a load in all copies together.
	loadBytesMax = 16 << 20
)

// NameCaches is what the caches of names on a node share.
type NameCaches struct {
	Budget names.Budget
	// UnitBytes is the size of the smallest load in each copy. Zero selects the default.
	UnitBytes int
	// Seeks and NamesRead count the work of loads, and of merged scans whose names were not cached.
	Seeks, NamesRead atomic.Uint64
}

// NameCache is a replica's cache of key names. It has no effect on the replicated state.
type NameCache struct {
	cache  names.Cache
	shared *NameCaches
	// batch is the batch that is being applied, or nil.
	batch *statestore.Batch
}

// Enable lets the replica cache names. It must be called before the first entry is applied, and before any MergedScan.
func (c *NameCache) Enable(shared *NameCaches) {
	c.shared = shared
	c.cache.Budget = &shared.Budget
}

// Release gives the memory back to the budget. Any goroutine may call it.
func (c *NameCache) Release() { c.cache.Drop(names.Range{Hi: names.End}) }

// observe makes a batch report all keys that it stores. So no code that stores a key can forget the cache.
func (c *NameCache) observe(b *statestore.Batch) {
	if b == c.batch {
		return
	}
	c.batch = b
	if c.cache.BeginBatch() {
		b.ObserveSets(c.noteSet)
	}
}

func (c *NameCache) noteSet(storeKey []byte) {
	if len(storeKey) > spaceBytes && storeKey[0] == kindValue && !keyname.IsPage(storeKey[spaceBytes:]) {
		c.cache.Note(storeKey[spaceBytes:])
	}
}

func (c *NameCache) endBatch(index raft.Index) {
	c.batch = nil
	c.cache.EndBatch(uint64(index))
}

// zones are the ranges that have the keys of clients. The pages of large values lie between them, and are never cached.
var zones = func() []names.Range {
	reservedFrom, reservedTo := keyname.ReservedRange()
	databases := keyname.OtherDatabasesPrefix()
	return []names.Range{
		{Hi: string(reservedFrom)},
		{Lo: string(databases), Hi: string(successor(databases))},
		{Lo: string(reservedTo), Hi: names.End},
	}
}()

// zoneOf returns the zone that has all of a range.
func zoneOf(r names.Range) (zone names.Range, ok bool) {
	for _, zone := range zones {
		if r.Within(zone) == r {
			return zone, true
		}
	}
	return names.Range{}, false
}

// nameRanges returns the names of a span, in the order of its scan. ok is false if they may include pages.
func nameRanges(s Span) (ranges []names.Range, ok bool) {
	var v shardView
	for _, stored := range v.visibleRanges(s) {
		r := names.Range{Lo: string(stored.lo[spaceBytes:]), Hi: names.End, Reverse: s.Reverse}
		if hi, isInCopy := bytes.CutPrefix(stored.hi, stored.lo[:spaceBytes]); isInCopy {
			r.Hi = string(hi)
		}
		if _, ok := zoneOf(r); !ok {
			return nil, false
		}
		ranges = append(ranges, r)
	}
	if s.Reverse {
		slices.Reverse(ranges)
	}
	return ranges, true
}

// list is like names.Cache.List for several ranges. gap is the uncached rest of the range in which it has stopped, if
// there are fewer names than limit. Otherwise it is empty.
func (c *NameCache) list(index uint64, ranges []names.Range, limit int) (found []string, gap names.Range) {
	for _, r := range ranges {
		more, rest := c.cache.List(index, r, limit-len(found))
		found = append(found, more...)
		if len(found) == limit {
			break
		}
		if !rest.IsEmpty() {
			return found, rest
		}
	}
	return found, names.Range{}
}

// nameLoad says what a scan needs from a load.
type nameLoad struct {
	wanted names.Range
	// namesMin is how many names from the beginning of wanted must be loaded, if there are that many.
	namesMin int
	// onlyIfSparse is true if the load is of no use unless wanted has few names.
	onlyIfSparse bool
	// worthCopies is the number of copies up to which the load is worth its cost.
	worthCopies int
}

// load caches the names around the beginning of a range. After a failure, the scan reads the store, and meets the same
// error if it matters. So load returns none.
func (c *NameCache) load(open func() (*statestore.View, error), need nameLoad) (isLoaded bool) {
	// The view must be opened afterwards, or it could lack names that the load does not collect.
	l := c.cache.BeginLoad(need.wanted)
	if l == nil {
		return false
	}
	defer l.Cancel()
	view, err := open()
	if err != nil {
		return false
	}
	defer view.Close()
	index, indexErr := view.Index()
	copies, err := storedCopies(view)
	if indexErr != nil || err != nil || len(copies) == 0 || len(copies) > need.worthCopies {
		return false
	}
	zone, _ := zoneOf(need.wanted)
	unitBytes := cmp.Or(c.shared.UnitBytes, loadUnitBytes)
	// A load of several units may fill a quarter of the budget at most, even if its names share nothing.
	bytesMax := min(loadBytesMax, max(int(c.shared.Budget.Stats().BytesMax)/4*nameCostFactor, unitBytes*len(copies)))
	r := nameReader{
		part: l.Gap.Within(zone), wanted: need.wanted, namesMin: need.namesMin, onlyIfSparse: need.onlyIfSparse,
		bytesPerCopy: min(l.Units*unitBytes, bytesMax/len(copies)),
	}
	found, err := r.read(view, copies, c.shared)
	if err != nil {
		return false
	}
	l.Cost = lookUpsPerSeek * len(copies)
	l.Finish(r.part, found, uint64(index))
	return true
}

// storedCopies returns all copies of a view. That includes those that the group does not serve, because it may later.
func storedCopies(view *statestore.View) (copies []Copy, err error) {
	err = EachShard(view, func(shard shardmap.ShardID, record ShardRecord) {
		if record.State != ShardAbsent {
			copies = append(copies, Copy{shard, record.Incarnation})
		}
	})
	return copies, err
}

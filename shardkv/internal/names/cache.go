package names

import (
	"encoding/binary"
	"math"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
)

// keptBufferBytes is the size up to which a buffer is kept for the next batch.
const keptBufferBytes = 64 << 10

// Latest is the index for a caller of Cache.List that has not opened its view yet.
const Latest = math.MaxUint64

// Cache keeps one replica's key names in sorted order, for the ranges that clients scan, so that a scan need not seek in
// every shard. A cached range is a segment, and a Load adds one from a snapshot of the store (a view). A segment may still
// have the names of deleted keys, but lacks none that exist. The goroutine that applies the log calls BeginBatch, Note,
// EndBatch and Committed, in this order. Any goroutine may call the other methods.
type Cache struct {
	// Budget must be set before the first call. If it is nil, nothing is cached.
	Budget *Budget
	// noted has the names of the current batch, each with its length before it. From EndBatch until Committed it does
	// not change, and BeginLoad reads it.
	noted []byte
	// credit is the number of further units that the next load may read; see Load.Units.
	credit atomic.Int64

	mu sync.RWMutex // mu guards the fields below.
	// segments are sorted and disjoint.
	segments []*segment
	loads    []*Load
	// index is the last index whose names the cache has.
	index uint64
	batch batchState
	// expectsLoadUntil is the first period of the budget in which an empty cache ignores batches again.
	expectsLoadUntil int64
	missesWhileFull  uint
	scratch          block
}

// batchState says what a load must do about the batch that is being applied.
type batchState uint8

const (
	// batchNone means that there is no batch, or that EndBatch will pass its names to the loads.
	batchNone batchState = iota
	// batchIgnored means that the names of the batch are not noted, so that no load may begin.
	batchIgnored
	// batchEnded means that the batch may not be committed yet, so that a new load needs its names.
	batchEnded
)

// BeginBatch reports whether the caller must pass the names that its next batch stores to Note.
func (c *Cache) BeginBatch() (wantsNames bool) {
	if c.Budget == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	wantsNames = len(c.segments)+len(c.loads) > 0 || c.Budget.period.Load() < c.expectsLoadUntil
	c.noted = c.noted[:0]
	c.batch = batchNone
	if !wantsNames {
		c.batch = batchIgnored
	}
	return wantsNames
}

// Note takes a name that the current batch stores. It keeps a copy.
func (c *Cache) Note(name []byte) { c.noted = appendToList(c.noted, name) }

func appendToList(list, name []byte) []byte {
	return append(binary.AppendUvarint(list, uint64(len(name))), name...)
}

func cutFromList(list []byte) (name, others []byte) {
	length, n := binary.Uvarint(list)
	end := n + int(length)
	return list[n:end], list[end:]
}

// EndBatch adds the names of a batch that ends at the given index. It must be called before the batch is committed.
func (c *Cache) EndBatch(index uint64) {
	c.mu.Lock()
	c.index = max(c.index, index)
	if c.batch != batchIgnored {
		c.batch = batchEnded
	}
	for _, l := range c.loads {
		l.collect(c.noted)
	}
	c.insertAll(c.noted)
	c.mu.Unlock()
	if len(c.noted) > 0 {
		c.Budget.evict()
	}
}

// Committed tells the cache that all new views have at least the given index.
func (c *Cache) Committed(index uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index = max(c.index, index)
	c.batch = batchNone
	c.noted = c.noted[:0]
	if cap(c.noted) > keptBufferBytes {
		c.noted = nil
	}
}

// Reset drops all names, and voids the loads in progress. It must be called after the replica's state has changed other
// than by a batch. index is that of the new state.
func (c *Cache) Reset(index uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.remove(0, len(c.segments))
	c.loads = nil
	c.index = index
	c.batch = batchNone
}

// insertAll adds those names of a list that belong to a segment.
func (c *Cache) insertAll(list []byte) {
	if len(c.segments) == 0 {
		return
	}
	var growth size
	for len(list) > 0 {
		var name []byte
		name, list = cutFromList(list)
		i := sort.Search(len(c.segments), func(i int) bool { return string(name) < c.segments[i].bounds.Hi })
		if i == len(c.segments) || string(name) < c.segments[i].bounds.Lo {
			continue
		}
		s := c.segments[i]
		before := s.size
		c.scratch = s.insert(name, c.scratch)
		growth.bytes += s.size.bytes - before.bytes
		growth.names += s.size.names - before.names
		if s.size.names > s.namesMax {
			c.remove(i, i+1)
		}
	}
	c.Budget.charge(growth)
	if cap(c.scratch) > keptBufferBytes {
		c.scratch = nil
	}
}

// remove drops the segments at the positions [from, to).
func (c *Cache) remove(from, to int) {
	for _, s := range c.segments[from:to] {
		c.Budget.remove(s)
		c.Budget.drops.Add(1)
	}
	c.segments = slices.Delete(c.segments, from, to)
}

// locate finds the segment with the beginning of a range. If there is none, it returns the position for a new one.
func (c *Cache) locate(r Range) (i int, isCached bool) {
	if r.Reverse {
		i = sort.Search(len(c.segments), func(i int) bool { return r.Hi <= c.segments[i].bounds.Hi })
		return i, i < len(c.segments) && c.segments[i].bounds.Lo < r.Hi
	}
	i = sort.Search(len(c.segments), func(i int) bool { return r.Lo < c.segments[i].bounds.Hi })
	return i, i < len(c.segments) && c.segments[i].bounds.Lo <= r.Lo
}

// List returns up to limit names from the beginning of a range, for a view at the given index. rest is the part of the
// range that follows. If there are fewer names than limit, rest is empty or its beginning is not cached.
func (c *Cache) List(index uint64, r Range, limit int) (names []string, rest Range) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for !r.IsEmpty() {
		i, isCached := c.locate(r)
		if !isCached {
			break
		}
		s := c.segments[i]
		if index != Latest && (index < s.since || index > c.index) {
			break
		}
		s.usedIn.Store(c.Budget.period.Load())
		s.isRecent.Store(true)
		names = s.appendNames(names, r, limit)
		if len(names) >= limit {
			return names[:limit], r.After(names[limit-1])
		}
		r = r.Beyond(s.bounds)
	}
	return names, r
}

// Waste counts look-ups that a fresh load of the segment with the given name would have saved. The segment is dropped
// once they add up to its Load.Cost.
func (c *Cache) Waste(name string, lookUps int) {
	var stale *segment
	c.mu.RLock()
	if i, isCached := c.locate(Range{Lo: name}); isCached && c.segments[i].wasted.Add(int64(lookUps)) >= c.segments[i].cost {
		stale = c.segments[i]
	}
	c.mu.RUnlock()
	if stale != nil {
		c.dropSegment(stale)
	}
}

// Drop drops all segments that overlap a range.
func (c *Cache) Drop(r Range) {
	c.mu.Lock()
	defer c.mu.Unlock()
	from, _ := c.locate(Range{Lo: r.Lo})
	to := from
	for to < len(c.segments) && c.segments[to].bounds.Lo < r.Hi {
		to++
	}
	c.remove(from, to)
}

// dropSegment drops a segment, unless that has already happened.
func (c *Cache) dropSegment(s *segment) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i, isCached := c.locate(s.bounds); isCached && c.segments[i] == s {
		c.remove(i, i+1)
	}
}

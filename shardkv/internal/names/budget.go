package names

import (
	"container/list"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Period is how often the owner of a Budget calls EndPeriod.
	Period = time.Minute
	// idlePeriodsMax is the number of whole periods without a scan after which a segment is dropped. Until then, each
	// write into its range has to update it.
	idlePeriodsMax = 5
)

// Budget is the memory that the caches of a node share. It evicts with the CLOCK algorithm. Its zero value has no
// memory. Any goroutine may use it.
type Budget struct {
	bytesMax, bytes, names atomic.Int64
	loads, drops           atomic.Uint64
	// period counts the calls of EndPeriod.
	period atomic.Int64

	// mu guards queue. It may be locked while the mutex of a cache is held, but not the other way round.
	mu sync.Mutex
	// queue has the segments of all caches. Eviction begins at its front.
	queue list.List
}

// Stats describes all caches of a budget.
type Stats struct {
	BytesMax, Bytes, Names int64
	// Loads and Drops count the segments that were loaded, and dropped for any reason.
	Loads, Drops uint64
}

// Stats returns the current values.
func (b *Budget) Stats() Stats {
	return Stats{BytesMax: b.bytesMax.Load(), Bytes: b.bytes.Load(), Names: b.names.Load(), Loads: b.loads.Load(), Drops: b.drops.Load()}
}

// Resize sets the memory of all caches together, and evicts what no longer fits.
func (b *Budget) Resize(bytes int) {
	b.bytesMax.Store(int64(bytes))
	b.evict()
}

// EndPeriod drops the segments that no scan has used for a while.
func (b *Budget) EndPeriod() {
	oldest := b.period.Add(1) - idlePeriodsMax
	var idle []*segment
	b.mu.Lock()
	for e := b.queue.Front(); e != nil; e = e.Next() {
		if s := e.Value.(*segment); s.usedIn.Load() < oldest {
			idle = append(idle, s)
		}
	}
	b.mu.Unlock()
	for _, s := range idle {
		s.cache.dropSegment(s)
	}
}

// isFull reports whether a load would probably evict something.
func (b *Budget) isFull() bool { return b.bytes.Load() > b.bytesMax.Load()/16*15 }

func (b *Budget) charge(s size) {
	b.bytes.Add(int64(s.bytes))
	b.names.Add(int64(s.names))
}

func (b *Budget) add(s *segment) {
	b.charge(s.size)
	b.mu.Lock()
	defer b.mu.Unlock()
	s.place = b.queue.PushBack(s)
}

func (b *Budget) remove(s *segment) {
	b.charge(size{-s.size.bytes, -s.size.names})
	b.mu.Lock()
	defer b.mu.Unlock()
	b.queue.Remove(s.place)
}

// evict drops segments until the rest fits. The caller must hold the mutex of no cache.
func (b *Budget) evict() {
	for b.bytes.Load() > b.bytesMax.Load() {
		s := b.nextVictim()
		if s == nil {
			return
		}
		s.cache.dropSegment(s)
	}
}

// nextVictim returns the next segment that has not been used since its last turn, or nil if there is no segment.
func (b *Budget) nextVictim() *segment {
	b.mu.Lock()
	defer b.mu.Unlock()
	for chances := b.queue.Len(); b.queue.Len() > 0; chances-- {
		s := b.queue.Front().Value.(*segment)
		b.queue.MoveToBack(s.place)
		if wasRecent := s.isRecent.Swap(false); !wasRecent || chances == 0 {
			return s
		}
	}
	return nil
}

package names

import "slices"

const (
	// loadsMax limits the concurrent loads of a cache. Further scans do without the cache.
	loadsMax = 8
	// missedBytesMax limits the names that a load collects from batches. Beyond that the load is void.
	missedBytesMax = 4 << 20
	// exactSegments is the number of segments below which a load covers no more than the range of its scan. So a few
	// fixed prefixes do not make the writes of their neighbours update the cache.
	exactSegments = 4
	// insertsPerLookUp is about how many inserts cost as much as a look-up. A segment is dropped once it has doubled, and
	// its inserts have cost as much as a load. Nobody may scan the new names, and a new load covers fewer of them.
	insertsPerLookUp = 16
)

// The size of a load is counted in units, whose size in bytes the caller chooses. Reading one unit costs little more than a
// scan without the cache. Each cache hit earns credit for further units. So a cache that is new, or too small, does not make
// scans slower.
const (
	// UnitsMax is the size of the largest load.
	UnitsMax    = 4
	unitsPerHit = 2
	creditMax   = 4 * UnitsMax
	// While the budget is full, a load only replaces other names. One in missesPerLoad misses then loads one unit.
	missesPerLoad = 8
)

// Load adds a range of key names to the cache (a segment), after a scan has missed it. Its owner calls BeginLoad, reads the
// names from a new snapshot of the store (a view), and must call Finish or Cancel.
type Load struct {
	// Gap is the uncached range that the owner may load. The wanted range begins in it.
	Gap Range
	// Units says how much the owner may read, from 1 to UnitsMax.
	Units int
	// Cost is the number of look-ups that cost as much as the load. The owner sets it before Finish.
	Cost int

	cache  *Cache
	wanted Range
	// missed lists the names in Gap that the view may lack. The mutex of the cache guards it.
	missed []byte
}

// NoteHit records that a scan has needed no seeks. That allows larger loads.
func (c *Cache) NoteHit() {
	if c.credit.Load() < creditMax {
		c.credit.Add(unitsPerHit)
	}
}

// BeginLoad begins to load the gap in which a range begins. It returns nil if there is no such gap, or if it cannot be
// loaded now.
func (c *Cache) BeginLoad(wanted Range) *Load {
	if c.Budget == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.batch == batchIgnored {
		c.expectsLoadUntil = c.Budget.period.Load() + 2
		return nil
	}
	i, isCached := c.locate(wanted)
	isUnderway := slices.ContainsFunc(c.loads, func(l *Load) bool { return l.wanted == wanted })
	if isCached || isUnderway || len(c.loads) >= loadsMax {
		return nil
	}
	if c.Budget.isFull() {
		c.credit.Store(0)
		c.missesWhileFull++
		if c.missesWhileFull%missesPerLoad != 0 {
			return nil
		}
	}
	l := &Load{Gap: c.gapBefore(i), Units: 1 + int(min(max(c.credit.Load(), 0), UnitsMax-1)), cache: c, wanted: wanted}
	l.Gap.Reverse = wanted.Reverse
	if len(c.segments) < exactSegments {
		l.Gap = l.Gap.Within(wanted)
	}
	if c.batch == batchEnded {
		l.collect(c.noted)
	}
	c.loads = append(c.loads, l)
	return l
}

// gapBefore returns the range between the segment at a position and the previous one.
func (c *Cache) gapBefore(i int) Range {
	gap := Range{Hi: End}
	if i > 0 {
		gap.Lo = c.segments[i-1].bounds.Hi
	}
	if i < len(c.segments) {
		gap.Hi = c.segments[i].bounds.Lo
	}
	return gap
}

// collect keeps those names of a list that are in the gap.
func (l *Load) collect(list []byte) {
	for len(list) > 0 && len(l.missed) <= missedBytesMax {
		var name []byte
		name, list = cutFromList(list)
		if l.Gap.Lo <= string(name) && string(name) < l.Gap.Hi {
			l.missed = appendToList(l.missed, name)
		}
	}
}

// Cancel ends a load without a result. After Finish it does nothing.
func (l *Load) Cancel() {
	l.cache.mu.Lock()
	defer l.cache.mu.Unlock()
	l.end()
}

// end reports whether the load was still valid.
func (l *Load) end() (isValid bool) {
	c := l.cache
	i := slices.Index(c.loads, l)
	if i < 0 {
		return false
	}
	c.loads = slices.Delete(c.loads, i, i+1)
	return len(l.missed) <= missedBytesMax
}

// Finish caches a part of the gap. names must have all names that a view at the given index has there, in ascending
// order.
func (l *Load) Finish(part Range, names []string, index uint64) {
	c := l.cache
	// Other loads may have filled some of the gap meanwhile.
	c.mu.RLock()
	i, _ := c.locate(l.wanted)
	part = part.Within(l.Gap).Within(c.gapBefore(i))
	c.mu.RUnlock()
	if part.IsEmpty() {
		l.Cancel()
		return
	}
	from, _ := slices.BinarySearch(names, part.Lo)
	to, _ := slices.BinarySearch(names, part.Hi)
	l.install(newSegment(c, part, index, names[from:to]))
	c.Budget.evict()
}

func (l *Load) install(s *segment) {
	c := l.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	i, _ := c.locate(s.bounds)
	if !l.end() || s.bounds.Within(c.gapBefore(i)) != s.bounds {
		return
	}
	// The scan that has caused the load will report a hit, although it has saved nothing.
	c.credit.Store(max(c.credit.Load()-int64(l.Units-1), 0) - unitsPerHit)
	s.cost = int64(l.Cost)
	s.namesMax = s.size.names + max(s.size.names, insertsPerLookUp*l.Cost)
	s.usedIn.Store(c.Budget.period.Load())
	c.segments = slices.Insert(c.segments, i, s)
	c.Budget.add(s)
	c.Budget.loads.Add(1)
	c.insertAll(l.missed)
}

package machine

import (
	"cmp"
	"errors"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/names"
)

// The store sorts keys by shard first, so a scan in key order would have to seek in every shard. A merged scan instead takes
// the key names from a sorted cache (NameCache), and looks each one up. A page is one batch of its results, a load fills a
// gap of the cache from the store, and a copy is a shard as this replica stores it.

const (
	// loadsPerScanMax limits the loads for one page. A page needs two if its keys lie in two gaps of the cache.
	loadsPerScanMax = 2
	// skippedNamesMax is the number of names without a result after which a page ends.
	skippedNamesMax = 2048
	// lookUpsPerSeek is about how many look-ups cost as much as a seek.
	lookUpsPerSeek = 4
	// If a span has too many names for a page, one in namesPerSuspect of them counts as a wasted look-up. Most of the
	// keys may have been deleted, and only a new load would show that.
	namesPerSuspect = 8
)

// MergedScan reads one page of a key range from several shards, in key order. Any goroutine may use it.
type MergedScan struct {
	names  *NameCache
	span   Span
	ranges []names.Range
	// onlyIfAllFit is true if the caller wants no page unless it has all keys of the span.
	onlyIfAllFit bool
}

// NewMergedScan returns nil if the span may include internal records. With onlyIfAllFit it also returns nil for a whole
// database, which is rarely small, and whose every write would then have to update the cache.
func NewMergedScan(c *NameCache, s Span, onlyIfAllFit bool) *MergedScan {
	_, prefix := keyname.Split(s.Prefix)
	if onlyIfAllFit && len(prefix)+len(s.Start)+len(s.End) == 0 {
		return nil
	}
	ranges, ok := nameRanges(s)
	if !ok {
		return nil
	}
	s.Limit = min(readPageLimits().keys(&s), readKeysMax)
	return &MergedScan{names: c, span: s, ranges: ranges, onlyIfAllFit: onlyIfAllFit}
}

// namesNeeded is the number of names for a full page, including the first of the next page.
func (s *MergedScan) namesNeeded() int { return int(s.span.Limit) + 1 }

// IsShort reports whether the page probably needs no seeks, and at most the given number of look-ups.
func (s *MergedScan) IsShort(lookUpsMax int) bool {
	found, gap := s.names.list(names.Latest, s.ranges, min(s.namesNeeded(), lookUpsMax+2))
	declines := s.onlyIfAllFit && len(found) == s.namesNeeded()
	return gap.IsEmpty() && len(found) <= lookUpsMax+1 && !declines
}

// Load tries to cache the names that the page needs. It must be called before the view of the page is opened. A load seeks
// in all copies of the replica, so it is skipped if the caller scans fewer than half of them.
func (s *MergedScan) Load(open func() (*statestore.View, error), shardsScanned int) {
	for range loadsPerScanMax {
		found, gap := s.names.list(names.Latest, s.ranges, s.namesNeeded())
		if gap.IsEmpty() {
			return
		}
		need := nameLoad{wanted: gap, namesMin: s.namesNeeded() - len(found), worthCopies: 2 * shardsScanned}
		if s.onlyIfAllFit {
			need.namesMin = 1
			need.onlyIfSparse = true
		}
		if !s.names.load(open, need) {
			return
		}
	}
}

// allNames returns all cached names of the span. ok is false if they are too many for the page, or not all cached.
func (s *MergedScan) allNames(index raft.Index) (found []string, ok bool) {
	found, gap := s.names.list(uint64(index), s.ranges, s.namesNeeded())
	if len(found) == s.namesNeeded() {
		s.names.cache.Waste(found[0], len(found)/namesPerSuspect+1)
		return nil, false
	}
	return found, gap.IsEmpty()
}

// Shards returns a set that includes all shards in which a view at the given index has keys of the span. It returns nil
// if the span has more names than fit the page, or if they are not cached.
func (s *MergedScan) Shards(index raft.Index, sharding shardmap.Sharding) map[shardmap.ShardID]bool {
	found, ok := s.allNames(index)
	if !ok {
		return nil
	}
	s.names.cache.NoteHit()
	shards := make(map[shardmap.ShardID]bool, len(found))
	for _, name := range found {
		shards[sharding.Shard([]byte(name))] = true
	}
	return shards
}

// MergeSource is the state from which a merged page is read.
type MergeSource struct {
	Replica *statestore.Replica
	View    *statestore.View
	// Index and Time are the applied index and the group's time in the view.
	Index raft.Index
	Time  int64
	// Copies are sorted by shard. There must be at least one.
	Copies   []Copy
	Sharding shardmap.Sharding
	// ShardsAsked is the number of shards for which the limit of the page was meant. If there are fewer copies, the
	// first keys are fewer too.
	ShardsAsked int
	// If LookUpsMax is not 0, Run fails with ErrNotShort instead of making more look-ups than that, or any seek.
	LookUpsMax int
}

// ErrNotShort means that a merged page needs more work than MergeSource.LookUpsMax allows.
var ErrNotShort = errors.New("the scan is not short")

// MergedPage is the result of a MergedScan. Its Next need not be a key that exists.
type MergedPage struct {
	Result
	// EarliestExpiry is the earliest expiry among the page's keys, or 0 if none of them expires.
	EarliestExpiry int64
}

// Run reads the page. ok is false if the page had to have all keys of the span, and they are too many or not cached.
func (s *MergedScan) Run(source MergeSource) (_ MergedPage, ok bool, err error) {
	m := merger{MergeSource: source, names: s.names}
	m.copy = newReadView(source.View, Copy{}, source.Time)
	m.page = page{view: &m.copy, span: s.span, limit: s.span.Limit, sizes: readPageLimits()}
	if s.onlyIfAllFit {
		found, isCached := s.allNames(source.Index)
		if !isCached {
			return MergedPage{}, false, nil
		}
		err = m.add(found)
	} else {
		m.page.limit = min(s.span.Limit, s.span.Limit*uint64(len(source.Copies))/uint64(source.ShardsAsked)+1)
		for i := 0; i < len(s.ranges) && err == nil; i++ {
			err = m.addRange(s.ranges[i])
		}
	}
	if m.stale > 0 {
		s.names.cache.Waste(m.lastStale, m.stale)
	}
	if err != nil || (s.onlyIfAllFit && m.page.full) {
		return MergedPage{}, false, err
	}
	if !m.hasReadStore {
		s.names.cache.NoteHit()
	}
	return MergedPage{Result: m.page.Result, EarliestExpiry: m.page.earliestExpiry}, true, nil
}

// merger builds a merged page.
type merger struct {
	MergeSource
	names *NameCache
	// copy is the copy of the current name.
	copy shardView
	page page

	// skipped counts the names without a result: those of other shards, and of deleted or expired keys.
	skipped int
	// stale counts the names of deleted keys, and lastStale is the last of them.
	stale     int
	lastStale string

	lookUps      int
	hasReadStore bool
	// name and stored are reused for each look-up.
	name, stored []byte
}

// addRange adds the keys of a range until the page is full.
func (m *merger) addRange(r names.Range) error {
	for !r.IsEmpty() && !m.page.full {
		// Ask for more if many names have been of no use.
		limit := int(m.page.limit-m.page.Count) + 1 + min(3*m.skipped, skippedNamesMax)
		found, rest, err := m.nextNames(r, limit)
		if err == nil {
			err = m.add(found)
		}
		if err != nil {
			return err
		}
		r = rest
	}
	return nil
}

// nextNames returns names from the beginning of a range, and the rest of the range. They come from the cache if
// possible.
func (m *merger) nextNames(r names.Range, limit int) (found []string, rest names.Range, err error) {
	staleLeft := min(lookUpsPerSeek*m.ShardsAsked, skippedNamesMax/2) - m.stale
	if staleLeft > 0 {
		found, r = m.names.cache.List(uint64(m.Index), r, min(limit, int(m.page.limit)+staleLeft))
		if len(found) > 0 || r.IsEmpty() {
			return found, r, nil
		}
	}
	if m.LookUpsMax > 0 {
		return nil, r, ErrNotShort
	}
	reader := nameReader{part: r, wanted: r, namesMin: limit}
	found, err = reader.read(m.View, m.Copies, m.names.shared)
	m.hasReadStore = true
	if r.Reverse {
		slices.Reverse(found)
	}
	if staleLeft <= 0 {
		// Many keys were deleted here, and the reader may have passed many segments that have only such names.
		m.names.cache.Drop(reader.part)
	}
	return found, r.Beyond(reader.part), err
}

// add looks names up, until the page is full.
func (m *merger) add(found []string) (err error) {
	m.prefetch(found)
	for i := 0; i < len(found) && !m.page.full && err == nil; i++ {
		err = m.addName(found[i])
	}
	return err
}

func (m *merger) prefetch(found []string) {
	prefetcher := m.Replica.NewPrefetcher()
	for _, name := range found[:min(len(found), int(m.page.limit-m.page.Count))] {
		if m.locate(name) {
			prefetcher.Add(m.copy.storeKey(m.name))
		}
	}
	prefetcher.Flush()
}

// locate makes a name the current one. It returns false if the name belongs to none of the copies.
func (m *merger) locate(name string) bool {
	m.name = append(m.name[:0], name...)
	m.copy.shard = m.Sharding.Shard(m.name)
	i, ok := slices.BinarySearchFunc(m.Copies, m.copy.shard, func(c Copy, shard shardmap.ShardID) int { return cmp.Compare(c.Shard, shard) })
	if ok {
		m.copy.inc = m.Copies[i].Incarnation
	}
	return ok
}

func (m *merger) addName(name string) error {
	isInCopies := m.locate(name)
	if m.skipped >= skippedNamesMax || (isInCopies && m.page.Count == m.page.limit) {
		// The next page may begin at any name, so this one needs no look-up.
		m.page.Next = []byte(name)
		m.page.full = true
		return nil
	}
	if !isInCopies {
		m.skipped++
		return nil
	}
	m.lookUps++
	if m.LookUpsMax > 0 && m.lookUps > m.LookUpsMax {
		return ErrNotShort
	}
	stored, exists, err := m.View.GetInto(m.copy.storeKey(m.name), m.stored)
	if err != nil {
		return err
	}
	if !exists {
		m.skipped++
		m.stale++
		m.lastStale = name
		return nil
	}
	m.stored = stored
	countBefore := m.page.Count
	err = m.page.add(m.name, stored)
	if m.page.Count == countBefore {
		m.skipped++
	}
	return err
}

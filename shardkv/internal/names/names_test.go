package names

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
)

// replica is a model of a store, together with its cache.
type replica struct {
	Cache
	stored map[string]bool
	index  uint64
}

func newBudget(bytes int) *Budget {
	b := new(Budget)
	b.Resize(bytes)
	return b
}

func newReplica(b *Budget) *replica {
	return &replica{Cache: Cache{Budget: b}, stored: make(map[string]bool)}
}

// write applies a batch. It calls the function pause at each point at which another goroutine could run.
func (r *replica) write(pause func(), names ...string) {
	wantsNames := r.BeginBatch()
	pause()
	for _, name := range names {
		if wantsNames {
			r.Note([]byte(name))
		}
	}
	r.EndBatch(r.index + 1)
	pause()
	r.index++
	for _, name := range names {
		r.stored[name] = true
	}
	pause()
	r.Committed(r.index)
}

func noPause() {}

// namesIn returns the stored names of a range, in its order.
func (r *replica) namesIn(within Range) []string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(r.stored)), func(name string) bool { return !within.Contains(name) })
	if within.Reverse {
		slices.Reverse(names)
	}
	return names
}

// beginLoad reads a range from the current state, and returns the function that finishes the load.
func (r *replica) beginLoad(part Range) (finish func()) {
	l := r.BeginLoad(part)
	if l == nil {
		return noPause
	}
	l.Cost = 100
	names, index := r.namesIn(Range{Lo: part.Lo, Hi: part.Hi}), r.index
	return func() { l.Finish(part, names, index) }
}

func (r *replica) load(lo, hi string) { r.beginLoad(Range{Lo: lo, Hi: hi})() }

func (r *replica) isCached(lo, hi string) bool {
	_, rest := r.List(r.index, Range{Lo: lo, Hi: hi}, 1<<30)
	return rest.IsEmpty()
}

// checkSize compares the budget with what the segments of its caches hold.
func checkSize(t *testing.T, b *Budget, replicas ...*replica) {
	t.Helper()
	var total size
	for _, r := range replicas {
		for _, s := range r.segments {
			counted := segmentOf(nil, s.bounds, 0, s.blocks).size
			total.bytes += counted.bytes
			total.names += counted.names
		}
	}
	if s := b.Stats(); s.Bytes != int64(total.bytes) || s.Names != int64(total.names) || s.Bytes > s.BytesMax {
		t.Fatalf("the budget is %+v, but the segments have %+v", s, total)
	}
}

// TestTheCacheIsLikeTheStore interleaves batches, loads and scans at random. No name is ever deleted, so the cache must
// have exactly those of the store.
func TestTheCacheIsLikeTheStore(t *testing.T) {
	listed := 0
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 1))
		randomName := func() string {
			name := make([]byte, 1+random.IntN(6))
			for i := range name {
				name[i] = "\x00ab\xff"[random.IntN(4)]
			}
			if random.IntN(20) == 0 {
				return string(name[:1]) + strings.Repeat("a", 200) + string(name) + strings.Repeat("b", random.IntN(300))
			}
			return string(name)
		}
		randomRange := func() Range {
			a, b := randomName(), randomName()+"\x00"
			r := Range{Lo: min(a, b), Hi: max(a, b) + "\x00", Reverse: random.IntN(2) == 0}
			if random.IntN(4) == 0 {
				return r.Onward()
			}
			return r
		}
		budget := newBudget(2000 << (seed % 6))
		r := newReplica(budget)
		var unfinished []func()
		pause := func() {
			switch random.IntN(12) {
			case 0:
				unfinished = append(unfinished, r.beginLoad(randomRange()))
			case 1:
				if len(unfinished) > 0 {
					i := random.IntN(len(unfinished))
					unfinished[i]()
					unfinished = slices.Delete(unfinished, i, i+1)
				}
			}
		}
		for range 150 {
			r.write(pause, randomName(), randomName(), randomName(), randomName())
			wanted, limit := randomRange(), 1+random.IntN(100)
			got, rest := r.List(r.index, wanted, limit)
			if want := r.namesIn(wanted); !slices.Equal(slices.Concat(got, r.namesIn(rest)), want) || len(got) > limit {
				t.Fatalf("seed %d: %d names of %+v are %q with the rest %+v, but the store has %q", seed, limit, wanted, got, rest, want)
			}
			listed += len(got)
			if random.IntN(30) == 0 {
				r.Drop(randomRange())
			}
			checkSize(t, budget, r)
		}
	}
	if listed < 10_000 {
		t.Errorf("the cache has returned only %d names", listed)
	}
}

func numbered(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("%s%07d", prefix, i))
	}
	return names
}

func TestAGrowingSegmentIsDropped(t *testing.T) {
	budget := newBudget(1 << 30)
	r := newReplica(budget)
	want := numbered("orders/", 20_001)
	r.write(noPause, want[:10_000]...)
	r.load("", End)
	r.write(noPause, want[10_000:20_000]...)
	if got, _ := r.List(r.index, Range{Hi: End}, 1<<30); !slices.Equal(got, want[:20_000]) {
		t.Errorf("the cache has %d names, want 20,000", len(got))
	}
	if bytes := budget.Stats().Bytes / 20_000; bytes > 5 {
		t.Errorf("a name takes %d bytes, want at most 5", bytes)
	}
	r.write(noPause, want[20_000:]...)
	if checkSize(t, budget, r); r.isCached("", End) {
		t.Error("the segment has more than doubled, and is still cached")
	}
}

func TestTheFirstLoadsCoverOnlyTheirScans(t *testing.T) {
	r := newReplica(newBudget(1 << 20))
	for i, name := range numbered("", exactSegments+1) {
		wanted := Range{Lo: name, Hi: name + "z"}
		l := r.BeginLoad(wanted)
		if isExact := l.Gap == wanted; isExact != (i < exactSegments) {
			t.Errorf("load %d of %+v may cover %.20q to %.20q", i, wanted, l.Gap.Lo, l.Gap.Hi)
		}
		l.Finish(wanted, nil, 0)
	}
}

func TestASegmentServesOnlyViewsThatItKnows(t *testing.T) {
	r := newReplica(newBudget(1 << 20))
	r.write(noPause, "a")
	r.write(noPause, "b")
	r.load("", End)
	r.write(noPause, "c")
	for index, want := range []bool{1: false, 2: true, 3: true, 4: false} {
		if _, rest := r.List(uint64(index), Range{Hi: End}, 10); rest.IsEmpty() != want {
			t.Errorf("a view at index %d gets names: %v, want %v", index, rest.IsEmpty(), want)
		}
	}
}

func TestResetVoidsSegmentsAndLoads(t *testing.T) {
	r := newReplica(newBudget(1 << 20))
	r.load("a", "b")
	finish := r.beginLoad(Range{Lo: "b", Hi: "c"})
	r.Reset(r.index)
	finish()
	if r.isCached("a", "b") || r.isCached("b", "c") {
		t.Error("names of the old state are still cached")
	}
}

func TestALoadThatMissesTooMuchIsVoid(t *testing.T) {
	r := newReplica(newBudget(1 << 30))
	finish := r.beginLoad(Range{Hi: End})
	r.write(noPause, numbered(strings.Repeat("a", 10_000), missedBytesMax/10_000+10)...)
	finish()
	if r.isCached("a", "b") {
		t.Error("the range is cached, although the load has not collected all names")
	}
}

func TestOnlyAScannedReplicaNotesNames(t *testing.T) {
	budget := newBudget(1 << 20)
	r := newReplica(budget)
	wantsNames := func() (wants bool) {
		wants = r.BeginBatch()
		r.EndBatch(r.index)
		r.Committed(r.index)
		return wants
	}
	if wantsNames() {
		t.Error("a new cache wants names")
	}
	// Under constant load there is always a batch. The first attempt must make way for the second.
	for attempt := range 2 {
		r.BeginBatch()
		r.load("a", "b")
		r.EndBatch(r.index)
		r.Committed(r.index)
		if isCached := r.isCached("a", "b"); isCached != (attempt == 1) {
			t.Errorf("after attempt %d the range is cached: %v", attempt, isCached)
		}
	}
	r.load("c", "d")
	for range idlePeriodsMax + 1 {
		r.isCached("c", "d")
		budget.EndPeriod()
	}
	if r.isCached("a", "b") || !r.isCached("c", "d") {
		t.Error("want only the range that was scanned recently")
	}
	for range idlePeriodsMax + 1 {
		budget.EndPeriod()
	}
	if wantsNames() {
		t.Error("the cache still wants names long after the last scan")
	}
}

func TestEvictionCrossesReplicasAndSparesWhatIsUsed(t *testing.T) {
	budget := newBudget(10 * (segmentOverheadBytes + blockBytes + blockOverheadBytes))
	idle, hot, busy := newReplica(budget), newReplica(budget), newReplica(budget)
	hot.load("a", "b")
	idle.load("a", "b")
	for _, name := range numbered("", 50*missesPerLoad) {
		if !hot.isCached("a", "b") {
			t.Fatal("a range that is scanned all the time was evicted")
		}
		busy.load(name, name+"z")
		checkSize(t, budget, idle, hot, busy)
	}
	if idle.isCached("a", "b") {
		t.Error("the unused range of another replica was not evicted")
	}
	budget.Resize(0)
	checkSize(t, budget, idle, hot, busy)
}

func TestAFullBudgetLoadsLittle(t *testing.T) {
	budget := newBudget(1 << 20)
	r := newReplica(budget)
	r.load("a", "b")
	budget.Resize(int(budget.Stats().Bytes))
	units := 0
	for range 2 * missesPerLoad {
		r.NoteHit()
		if l := r.BeginLoad(Range{Lo: "b", Hi: "c"}); l != nil {
			units += l.Units
			l.Cancel()
		}
	}
	if units != 2 {
		t.Errorf("%d misses may load %d units, want 2", 2*missesPerLoad, units)
	}
}

func TestHitsPayForLargeLoads(t *testing.T) {
	r := newReplica(newBudget(1 << 20))
	for i, c := range []struct{ hits, wantUnits int }{{0, 1}, {0, 1}, {1, 3}, {0, 1}, {100, UnitsMax}, {0, UnitsMax}} {
		for range c.hits {
			r.NoteHit()
		}
		part := Range{Lo: fmt.Sprint(i), Hi: fmt.Sprint(i + 1)}
		l := r.BeginLoad(part)
		if l.Units != c.wantUnits {
			t.Errorf("load %d may read %d units, want %d", i, l.Units, c.wantUnits)
		}
		l.Finish(part, nil, 0)
		r.NoteHit() // This is the scan that has caused the load.
	}
}

func TestWasteDropsASegment(t *testing.T) {
	r := newReplica(newBudget(1 << 20))
	r.load("a", "b")
	for _, want := range []bool{true, false} {
		r.Waste("ab", 60)
		if r.isCached("a", "b") != want {
			t.Errorf("the range is cached: %v, want %v", !want, want)
		}
	}
}

// TestConcurrentUse is for the race detector.
func TestConcurrentUse(t *testing.T) {
	budget := newBudget(8 << 10)
	replicas := []*replica{newReplica(budget), newReplica(budget)}
	names := numbered("", 500)
	var running sync.WaitGroup
	for _, r := range replicas {
		running.Go(func() {
			for _, name := range names {
				r.write(noPause, name)
			}
		})
		running.Go(func() {
			for i, name := range names {
				part := Range{Lo: name, Hi: name + "z"}
				if l := r.BeginLoad(part); l != nil {
					l.Finish(part, nil, 0)
				}
				r.List(Latest, part, 10)
				r.NoteHit()
				if i%50 == 0 {
					r.Waste(name, 1)
					budget.EndPeriod()
				}
			}
		})
	}
	running.Wait()
	checkSize(t, budget, replicas...)
}

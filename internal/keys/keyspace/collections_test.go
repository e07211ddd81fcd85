package keyspace

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

func newKey() *Key { return New(&fakeStore{stored: make(map[string]Stored)}, 1).Key([]byte("k")) }

// storeAndReload stores a key and loads it again. For a collection without pages, it checks that the stored body has
// the expected size.
func storeAndReload(t *testing.T, k *Key, bodyBytes int) *Key {
	t.Helper()
	changes, _ := k.space.Take()
	if k.pagesID == 0 && (len(changes) != 1 || len(changes[0].Body) != bodyBytes) {
		t.Fatalf("there are %d changes, want one whose body has %d bytes", len(changes), bodyBytes)
	}
	c := k.space.source.(*fakeStore)
	c.apply(t, changes)
	c.checkPages(t)
	return New(c, 1).Key(k.name)
}

func TestLargeZSet(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	k := newKey()
	scores := make(map[string]float64)
	for round := range 12 {
		z := k.ZSet()
		for range 1500 {
			member, score := strconv.Itoa(rng.IntN(5000)), float64(rng.IntN(100))
			if _, exists := scores[member]; round%4 == 3 {
				if z.Remove([]byte(member)) != exists {
					t.Fatalf("Remove of %s misreports whether the member existed", member)
				}
				delete(scores, member)
			} else {
				if z.Put([]byte(member), score) == exists {
					t.Fatalf("Put of %s misreports whether the member is new", member)
				}
				scores[member] = score
			}
		}
		checkZSet(t, z, scores)
		k = storeAndReload(t, k, z.bytes)
		checkZSet(t, k.ZSet(), scores)
	}
}

func checkZSet(t *testing.T, z *ZSet, scores map[string]float64) {
	t.Helper()
	var want []scoredMember
	for member, score := range scores {
		want = append(want, scoredMember{score, []byte(member)})
	}
	slices.SortFunc(want, scoredMember.compare)
	matchesRank := func(rank int, member []byte, score float64) bool {
		return score == want[rank].score && string(member) == string(want[rank].member)
	}
	if z.Len() != len(want) {
		t.Fatalf("%d members, want %d", z.Len(), len(want))
	}
	for i, m := range want {
		rank, _ := z.Rank(m.member)
		score, _ := z.Score(m.member)
		member, _ := z.At(i)
		if rank != i || !matchesRank(i, member, score) {
			t.Fatalf("%s has rank %d and score %v, want %d and %v; the member at the wanted rank is %s", m.member, rank, score, i, m.score, member)
		}
	}
	for _, backwards := range []bool{false, true} {
		rank, step := len(want)/3, 1
		if backwards {
			step = -1
		}
		z.Each(rank, backwards, func(member []byte, score float64) bool {
			if !matchesRank(rank, member, score) {
				t.Fatalf("Each visited %s at rank %d, which belongs to another member", member, rank)
			}
			rank += step
			return true
		})
		if rank != len(want) && rank != -1 {
			t.Fatalf("Each stopped at rank %d, before the end of the set", rank)
		}
	}
	for score := range 101 {
		rank := z.Seek(func(_ []byte, other float64) bool { return other < float64(score) })
		if first := slices.IndexFunc(want, func(m scoredMember) bool { return m.score >= float64(score) }); rank != first && (first >= 0 || rank != len(want)) {
			t.Fatalf("score %d begins at rank %d, want %d", score, rank, first)
		}
	}
}

// Deleting an entry that does not exist must not remove its successor.
func TestDeleteOfAnEntryThatIsGone(t *testing.T) {
	s := newKey().Stream()
	for i := range uint64(1000) {
		s.Add(EntryID{10 * i, 0}, [][]byte{[]byte("field"), make([]byte, 100)})
	}
	if s.large == nil || !s.Delete(EntryID{5000, 0}) || s.Delete(EntryID{5000, 0}) || s.Delete(EntryID{5005, 0}) {
		t.Error("Delete must succeed only for an entry that exists")
	}
	if !s.Has(EntryID{5010, 0}) || s.Len() != 999 {
		t.Errorf("%d entries are left, not 999", s.Len())
	}
}

// The separator keys in inner nodes can exceed the target size of a node.
func TestNamesWithTheSameLongBeginning(t *testing.T) {
	k, prefix := newKey(), strings.Repeat("x", 3*nodeBytesMax)
	var want []string
	for i := range 300 {
		name := prefix + strconv.Itoa(1000+i*7%300)
		k.ZSet().Put([]byte(name), 1)
		want = append(want, name)
	}
	slices.Sort(want)
	changes, _ := k.space.Take()
	c := k.space.source.(*fakeStore)
	c.apply(t, changes)
	c.checkPages(t)
	z := New(c, 1).Key(k.name).ZSet()
	for i, name := range want {
		if rank, _ := z.Rank([]byte(name)); rank != i {
			t.Fatalf("member %d has rank %d, want the two numbers equal", i, rank)
		}
	}
	for _, name := range want {
		z.Remove([]byte(name))
	}
	if z.Len() != 0 {
		t.Errorf("%d members are left", z.Len())
	}
}

// TestDamagedPages corrupts and removes the stored pages of collections. Programs may then return anything, but
// they must terminate without a panic. They must not modify the source's records in memory, or write to other keys.
func TestDamagedPages(t *testing.T) {
	defer SmallPages(40, 100)()
	rng := rand.New(rand.NewPCG(3, 0))
	for range size.Choose(t, 300, 2000) {
		c := &fakeStore{stored: make(map[string]Stored)}
		space := New(c, 1)
		space.DrawIDs(rng.Uint64)
		for i := range 60 {
			name := []byte(strconv.Itoa(i))
			space.Key([]byte("h")).Hash().Put(name, name)
			space.Key([]byte("z")).ZSet().Put(name, float64(i%7))
			space.Key([]byte("l")).List().Insert(i/2, name)
			s := space.Key([]byte("s")).Stream()
			s.Add(EntryID{uint64(i + 1), 0}, [][]byte{name, name})
			s.AddGroup([]byte("g"), EntryID{}, 0)
			s.Group([]byte("g")).Claim(s.LastID, s.Group([]byte("g")).AddConsumer(name[:1]), 1, 1)
		}
		changes, _ := space.Take()
		c.apply(t, changes)
		for _, name := range slices.Sorted(maps.Keys(c.stored)) {
			s := c.stored[name]
			s.Body = append([]byte{}, s.Body...)
			if len(s.Body) > 0 && rng.IntN(4) == 0 {
				s.Body[rng.IntN(len(s.Body))] = byte(rng.Uint32())
			}
			c.stored[name] = s
			if rng.IntN(20) == 0 {
				delete(c.stored, name)
			}
		}
		checkChangesOnly(t, c, []string{"h", "z", "l", "s", "copy"}, func() []Change { return useAll(New(c, 1), rng) })
	}
}

// checkChangesOnly runs a program that reads from c. The program must leave the records of c as they are, and its
// changes must affect only the given keys and their pages.
func checkChangesOnly(t *testing.T, c *fakeStore, keys []string, program func() []Change) {
	t.Helper()
	bodies := make(map[string]string)
	for name, s := range c.stored {
		bodies[name] = string(s.Body)
	}
	for _, change := range program() {
		owner := change.Key
		if keyname.IsPage(owner) {
			owner = keyname.Owner(owner)
		}
		if !slices.Contains(keys, string(owner)) {
			t.Fatalf("the program changes %q, want only changes of %q", change.Key, keys)
		}
	}
	for name, want := range bodies {
		if got := c.stored[name].Body; string(got) != want {
			t.Fatalf("the source's record %q was modified: got %q, want %q", name, got, want)
		}
	}
}

// useAll reads and changes one collection of each kind, and returns the changes.
func useAll(space *Space, rng *rand.Rand) []Change {
	for range 40 {
		name := []byte(strconv.Itoa(rng.IntN(70)))
		h, z, l, s := space.Key([]byte("h")), space.Key([]byte("z")), space.Key([]byte("l")), space.Key([]byte("s"))
		if h.Is(KindHash) {
			h.Hash().Put(name, name)
			h.Hash().Delete(name)
			h.Hash().Scan(rng.Uint64(), 10, func(_, _ []byte) {})
			h.Hash().Sample(rng, 3, func(_, _ []byte) {})
		}
		if z.Is(KindZSet) {
			z.ZSet().Put(name, rng.Float64())
			z.ZSet().Rank(name)
			z.ZSet().Remove(name)
			z.ZSet().Each(rng.IntN(50), true /* backwards */, func([]byte, float64) bool { return true })
			z.ZSet().RemoveSpan(0, min(2, z.ZSet().Len()))
		}
		if l.Is(KindList) && l.List().Len() > 0 && l.List().Len() < 1000 {
			l.List().At(rng.IntN(l.List().Len()))
			l.List().Insert(rng.IntN(l.List().Len()), name)
			l.List().Remove(rng.IntN(l.List().Len()), 1)
			l.List().RemoveEqual(name, 2 /* limit */, true /* backwards */)
		}
		if s.Is(KindStream) {
			s.Stream().Delete(EntryID{rng.Uint64N(60), 0})
			s.Stream().Each(EntryID{rng.Uint64N(60), 0}, MaxEntryID, rng.IntN(2) == 0, func(e Entry) bool { e.Fields(); return true })
			s.Stream().Trim(2, false /* wholeBlocks */, 0 /* limit */)
			useGroups(s.Stream(), EntryID{rng.Uint64N(60), 0}, name)
		}
	}
	for _, name := range []string{"h", "z", "l"} {
		if k := space.Key([]byte(name)); k.Exists() {
			k.CopyTo(space.Key([]byte("copy")))
		}
	}
	changes, _ := space.Take()
	return changes
}

func useGroups(s *Stream, id EntryID, name []byte) {
	for _, g := range s.Groups() {
		g.Bounds()
		g.Claim(id, g.AddConsumer(name[:1]), 1, 1)
		g.Remove([]EntryID{id})
		g.Each(nil, id, func(p Pending) bool { return len(p.Consumer.Name) < 1000 })
	}
	if name[0] == '1' {
		s.RemoveGroup([]byte("g"))
		s.AddGroup([]byte("g"), id, 0)
	} else if g := s.Group([]byte("g")); g != nil {
		g.RemoveConsumer(name[:1])
	}
}

func TestZSetHasNoNegativeZero(t *testing.T) {
	z := newKey().ZSet()
	z.Put([]byte("a"), math.Copysign(0, -1))
	z.Put([]byte("b"), 0)
	if score, _ := z.Score([]byte("a")); math.Signbit(score) {
		t.Error("-0 is stored")
	}
	if rank, _ := z.Rank([]byte("b")); rank != 1 {
		t.Error("-0 and 0 are not equal")
	}
}

func TestLargeHash(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	k := newKey()
	want := make(map[string]string)
	for round := range 12 {
		h := k.Hash()
		for i := range 1500 {
			name := strconv.Itoa(rng.IntN(2500))
			if _, exists := want[name]; round%2 == 1 {
				if h.Delete([]byte(name)) != exists {
					t.Fatalf("Delete of %s misreports whether the field existed", name)
				}
				delete(want, name)
			} else {
				if h.Put([]byte(name), fmt.Append(nil, i)) == exists {
					t.Fatalf("Put of %s misreports whether the field is new", name)
				}
				want[name] = strconv.Itoa(i)
			}
		}
		k = storeAndReload(t, k, h.bytes)
		if got := readContent(k).fields; fmt.Sprint(got) != fmt.Sprint(want) || k.Hash().Len() != len(want) {
			t.Fatalf("%d fields are stored, want %d", k.Hash().Len(), len(want))
		}
	}
}

// Small hashes keep their insertion order through all changes, because applications rely on it.
func TestSmallHashIsOrdered(t *testing.T) {
	h := newKey().Hash()
	var want, got []string
	for i := range orderedFieldsMax {
		h.Put(fmt.Append(nil, i), nil)
		h.Get([]byte("0"))
		want = append(want, strconv.Itoa(i))
	}
	for range 100 {
		h.Delete([]byte(want[200]))
		want = slices.Delete(want, 200, 201)
		h.Put([]byte(want[3]), []byte("changed"))
	}
	h.Each(func(name, _ []byte) bool { got = append(got, string(name)); return true })
	if !slices.Equal(got, want) {
		t.Errorf("the order is %v, want %v", got, want)
	}
}

// A scan must return every element that exists throughout the scan, even while other elements are added and
// removed.
func TestScanDuringChanges(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	k := newKey()
	seen := make(map[string]bool)
	for i := range 3000 {
		k.ZSet().Put(fmt.Append(nil, "stays", i), float64(i))
	}
	callCount := 0
	for cursor := uint64(0); callCount == 0 || cursor != 0; callCount++ {
		cursor = k.ZSet().Scan(cursor, 10, func(member []byte, _ float64) { seen[string(member)] = true })
		for range 500 {
			k.ZSet().Put(fmt.Append(nil, "comes", rng.IntN(2000)), 5)
			k.ZSet().Remove(fmt.Append(nil, "comes", rng.IntN(2000)))
		}
	}
	for i := range 3000 {
		if name := "stays" + strconv.Itoa(i); !seen[name] {
			t.Errorf("%s was not visited", name)
		}
	}
	if callCount < 5 {
		t.Errorf("the scan took %d calls, want at least 5", callCount)
	}
}

func TestSample(t *testing.T) { testSample(t) }

func TestSampleOfPages(t *testing.T) {
	defer SmallPages(40, 60)()
	testSample(t)
}

func testSample(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	z := newKey().ZSet()
	for i := range 10 {
		z.Put([]byte{'a' + byte(i)}, float64(i))
	}
	timesChosen := make(map[string]int)
	for range 2000 {
		sampled := make(map[string]bool)
		z.Sample(rng, 3, func(member []byte, _ float64) { sampled[string(member)] = true; timesChosen[string(member)]++ })
		if len(sampled) != 3 {
			t.Fatalf("Sample visited %d distinct members, want 3", len(sampled))
		}
	}
	for member, n := range timesChosen {
		if len(timesChosen) != 10 || n < 500 || n > 700 {
			t.Errorf("%s was chosen %d times, want about 600", member, n)
		}
	}
	for _, n := range []int{-1, 0, 10, math.MaxInt} {
		visitedCount := 0
		z.Sample(rng, n, func([]byte, float64) { visitedCount++ })
		if visitedCount != min(max(n, 0), 10) {
			t.Errorf("Sample visited %d members when asked for %d", visitedCount, n)
		}
	}
}

// Pop removes the members that it returns, and no others.
func TestPop(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	for _, size := range []int{10, 5000} {
		k := newKey()
		for i := range size {
			k.Set().Add([]byte(strconv.Itoa(i)))
		}
		popped := make(map[string]bool)
		for _, n := range []int{0, 1, size / 3, size / 2, size} {
			countBefore := len(popped)
			for _, member := range k.Set().Pop(rng, n) {
				popped[string(member)] = true
			}
			if len(popped) != min(countBefore+n, size) || k.Set().Len() != size-len(popped) {
				t.Fatalf("after popping %d more from a set that had %d members: %d are popped in total, %d are left", n, size, len(popped), k.Set().Len())
			}
			for i := range size {
				if name := strconv.Itoa(i); k.Set().Has([]byte(name)) == popped[name] {
					t.Fatalf("%s must be either popped or still in the set; popped: %v", name, popped[name])
				}
			}
		}
	}
}

// Removing all members of a sorted set, or a whole consumer group, must delete its pages without reading most of them.
func TestPagesAreRemovedUnread(t *testing.T) {
	for _, nodeBytes := range []int{2 << 10, 200} {
		t.Run(strconv.Itoa(nodeBytes), func(t *testing.T) {
			defer SmallPages(8<<10, nodeBytes)()
			testPagesAreRemovedUnread(t)
		})
	}
}

func testPagesAreRemovedUnread(t *testing.T) {
	c := &fakeStore{stored: make(map[string]Stored)}
	run := func(program func(z *ZSet, s *Stream)) (reads int) {
		space := New(c, 1)
		program(space.Key([]byte("z")).ZSet(), space.Key([]byte("s")).Stream())
		changes, _ := space.Take()
		c.apply(t, changes)
		c.checkPages(t)
		return len(space.Reads())
	}
	run(func(z *ZSet, s *Stream) {
		s.AddGroup([]byte("g"), EntryID{}, 0)
		s.AddGroup([]byte("h"), EntryID{}, 0)
		for i := range 5000 {
			z.Put([]byte(strconv.Itoa(i)), float64(i))
			for _, g := range s.Groups() {
				g.Claim(EntryID{uint64(i), 1}, g.AddConsumer([]byte("c")), 1, 1)
			}
		}
	})
	pageCount := len(c.stored)
	readCount := run(func(z *ZSet, s *Stream) {
		z.RemoveSpan(0, z.Len())
		z.Put([]byte("new"), 1)
		s.RemoveGroup([]byte("g"))
	})
	if readCount > pageCount/20 {
		t.Errorf("%d of %d pages were read, want at most a twentieth", readCount, pageCount)
	}
	run(func(z *ZSet, s *Stream) {
		if z.Len() != 1 || len(s.Groups()) != 1 || s.Groups()[0].Pending() != 5000 {
			t.Errorf("%d members and %d groups are left, want 1 member and 1 group with all its pending entries", z.Len(), len(s.Groups()))
		}
	})
}

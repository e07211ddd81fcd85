package keyspace

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
)

// constantSource is a Source that returns the same record for every key.
type constantSource Stored

func (s constantSource) Load([]byte) (Stored, bool, error) { return Stored(s), true, nil }

func streamOf(body []byte) *Stream { return spaceOf(body, 0).Key([]byte("s")).Stream() }

func spaceOf(body []byte, now int64) *Space {
	return New(constantSource{Version: 1, Kind: KindStream, Body: body}, now)
}

// describe formats the complete contents of a stream.
func describe(s *Stream) string {
	var b strings.Builder
	fmt.Fprintln(&b, s.StreamCounters, s.Len(), s.FirstID(), s.TopID())
	for _, backwards := range []bool{false, true} {
		s.Each(EntryID{}, MaxEntryID, backwards, func(e Entry) bool {
			fmt.Fprintf(&b, "%v %s\n", e.ID, e.Fields())
			return true
		})
	}
	for _, g := range s.Groups() {
		fmt.Fprintf(&b, "%q %v %d\n", g.Name, g.LastID, g.Read)
		for _, c := range g.Consumers {
			fmt.Fprintf(&b, "%q %d %d\n", c.Name, c.Seen, c.Pending)
		}
		first, last := g.Bounds()
		fmt.Fprintln(&b, g.Pending(), first, last)
		g.Each(nil, EntryID{}, func(p Pending) bool {
			fmt.Fprintf(&b, "%v %s %d %d\n", p.ID, p.Consumer.Name, p.Delivered, p.Deliveries)
			return true
		})
	}
	return b.String()
}

// changeStream makes a random change to a stream. It uses small IDs, so that operations often hit the same
// entries.
func changeStream(rng *rand.Rand, s *Stream) {
	id := EntryID{rng.Uint64N(s.LastID.Time + 2), rng.Uint64N(2)}
	name := []byte{byte('a' + rng.IntN(3))}
	g := s.Group(name)
	switch op := rng.IntN(16); {
	case op == 0:
		s.Delete(id)
	case op == 1:
		s.Trim(s.Before(id)/4, rng.IntN(2) == 0, rng.IntN(2)*150)
	case g == nil && op < 5:
		s.AddGroup(name, id, int64(rng.IntN(10))-1)
	case g == nil || op >= 8:
		nextID, _ := s.LastID.Next()
		nextID.Time += rng.Uint64N(2)
		s.Add(nextID, [][]byte{name, make([]byte, rng.IntN(100))})
	case op == 2:
		g.Remove([]EntryID{id, s.TopID(), id})
	case op == 3:
		g.RemoveConsumer([]byte{byte('a' + rng.IntN(9))})
	case op == 4 && rng.IntN(9) == 0:
		s.RemoveGroup(name)
	default:
		g.Claim(s.TopID(), g.AddConsumer([]byte("a")), 1<<40, 1)
		g.Claim(id, g.AddConsumer([]byte{byte('a' + rng.IntN(9))}), 5, 1<<40)
	}
}

// Programs change a stream one after another. Storing and reloading it must preserve its contents, and Undo
// must leave no trace.
func TestStreamsAreStored(t *testing.T) { testStreamsAreStored(t) }

func TestStreamsWithPagesAreStored(t *testing.T) {
	defer SmallPages(1000, 100)()
	testStreamsAreStored(t)
}

func testStreamsAreStored(t *testing.T) {
	for seed := range uint64(10) {
		rng := rand.New(rand.NewPCG(seed, 0))
		c := &fakeStore{stored: make(map[string]Stored)}
		space := New(c, 0)
		space.DrawIDs(rng.Uint64)
		k := space.Key([]byte("s"))
		for step := range 150 {
			contentsBefore := describe(k.Stream())
			if rng.IntN(50) == 0 {
				k.Delete()
			}
			for range 1 + rng.IntN(5) {
				changeStream(rng, k.Stream())
			}
			if rng.IntN(4) == 0 {
				space.Undo()
				if describe(k.Stream()) != contentsBefore {
					t.Fatalf("seed %d, step %d: after Undo the stream is\n%s\nwant\n%s", seed, step, describe(k.Stream()), contentsBefore)
				}
				continue
			}
			want := describe(k.Stream())
			changes, _ := space.Take()
			c.apply(t, changes)
			c.checkPages(t)
			storedStream := New(c, 0).Key([]byte("s")).Stream()
			if got := describe(storedStream); got != want {
				t.Fatalf("seed %d, step %d: stored\n%s\nwant\n%s", seed, step, got, want)
			}
			checkConsumers(t, storedStream)
		}
	}
}

// checkConsumers checks how many entries are pending for each consumer.
func checkConsumers(t *testing.T, s *Stream) {
	t.Helper()
	for _, g := range s.Groups() {
		pending := make(map[*Consumer]int)
		g.Each(nil, EntryID{}, func(p Pending) bool { pending[p.Consumer]++; return true })
		for _, c := range g.Consumers {
			visitedCount := 0
			g.Each(c, EntryID{}, func(p Pending) bool { visitedCount++; return p.Consumer == c })
			if c.Pending != pending[c] || c.Pending != visitedCount {
				t.Fatalf("the group lists %d pending entries for %s, the consumer's counter says %d, and Each for the consumer visits %d", pending[c], c.Name, c.Pending, visitedCount)
			}
		}
	}
}

// Updating a consumer's last-seen time rewrites the stream, so an empty read must only do it occasionally.
func TestEmptyReadsRarelyUpdateAConsumersSeenTime(t *testing.T) {
	space := New(constantSource{}, 1000)
	s := space.Key([]byte("s")).Stream()
	s.AddGroup([]byte("g"), EntryID{}, 0)
	s.Group([]byte("g")).AddConsumer([]byte("c"))
	changes, _ := space.Take()
	for _, delay := range []int64{0, seenIntervalMs - 1, seenIntervalMs} {
		space := spaceOf(changes[0].Body, 1000+delay)
		g := space.Key([]byte("s")).Stream().Group([]byte("g"))
		g.See(g.Consumers[0])
		if changes, _ := space.Take(); len(changes) > 0 != (delay == seenIntervalMs) {
			t.Errorf("an empty read after %d ms makes %d changes, want a change only after the full interval", delay, len(changes))
		}
	}
}

// TestDamagedStreams corrupts a stored stream. The stream may then have any contents, but reading or changing it must
// not panic, and must not modify the source's record in memory.
func TestDamagedStreams(t *testing.T) {
	// Keep the whole stream in one record.
	defer SmallPages(1<<20, 2<<10)()
	rng := rand.New(rand.NewPCG(1, 0))
	space := New(constantSource{}, 0)
	k := space.Key([]byte("s"))
	for range 400 {
		changeStream(rng, k.Stream())
	}
	space.Take()
	for range 200 {
		body := append([]byte(nil), k.body...)
		for range 1 + rng.IntN(4) {
			body[rng.IntN(min(len(body), 1<<rng.IntN(16)))] = byte(rng.Uint32())
		}
		body = body[:len(body)-rng.IntN(2)*rng.IntN(len(body))]
		bodyBefore := string(body)
		s := streamOf(body)
		describe(s)
		if s.LastID.Time < 1<<60 {
			for range 10 {
				changeStream(rng, s)
			}
		}
		describe(streamOf(s.encode()))
		if string(body) != bodyBefore {
			t.Fatalf("the source's record was modified: got %q, want %q", body, bodyBefore)
		}
	}
}

// Adding an entry should take constant time, apart from copying the stream.
func BenchmarkAddToLongStream(b *testing.B) {
	space := New(constantSource{}, 0)
	s := space.Key([]byte("s")).Stream()
	for i := range 50_000 {
		s.Add(EntryID{uint64(i + 1), 0}, [][]byte{[]byte("field"), make([]byte, 60)})
	}
	body := s.encode()
	b.SetBytes(int64(len(body)))
	for b.Loop() {
		s := streamOf(body)
		s.Add(EntryID{1 << 40, 0}, [][]byte{[]byte("field"), []byte("value")})
		s.encode()
	}
}

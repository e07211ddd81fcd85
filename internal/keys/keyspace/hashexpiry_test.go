package keyspace

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
)

// storeWithExpiringHash returns a store with a hash "h" whose field i expires at time 100+i.
func storeWithExpiringHash(t *testing.T, fieldCount int, rng *rand.Rand) *fakeStore {
	c := &fakeStore{stored: make(map[string]Stored), now: 1}
	space := c.space()
	space.DrawIDs(rng.Uint64)
	h := space.Key([]byte("h")).Hash()
	for i := range fieldCount {
		name := []byte(strconv.Itoa(i))
		h.Put(name, name)
		h.Expire(name, int64(100+i))
	}
	changes, _ := space.Take()
	c.apply(t, changes)
	return c
}

func TestSweepsLeaveNoPages(t *testing.T) {
	defer SmallPages(40, 100)()
	c := storeWithExpiringHash(t, 200, rand.New(rand.NewPCG(1, 0)))
	for c.now = 99; c.now < 310; c.now += 7 {
		space := c.space()
		space.Key([]byte("h")).Sweep(5)
		changes, _ := space.Take()
		c.apply(t, changes)
		c.checkPages(t)
		if got, want := c.space().Key([]byte("h")).Hash().Len(), max(299-int(c.now), 0); got != want {
			t.Fatalf("the hash has %d fields at time %d, want %d", got, c.now, want)
		}
	}
	if len(c.stored) > 0 {
		t.Errorf("%d records are left", len(c.stored))
	}
}

// A lapsed hash is one whose fields have all expired. The state machine still stores it. If DEL checked only that the
// key exists, it would miss a field that another client sets concurrently.
func TestALapsedHashIsComparedByVersion(t *testing.T) {
	c := storeWithExpiringHash(t, 1, rand.New(rand.NewPCG(1, 0)))
	c.now = 100
	space := c.space()
	if space.Key([]byte("h")).Delete() {
		t.Error("Delete reports that the hash existed, although all its fields have expired")
	}
	if reads := space.Reads(); len(reads) != 1 || reads[0].Presence || reads[0].Version != c.stored["h"].Version {
		t.Errorf("the reads are %+v, want one that depends on the key's version", reads)
	}
}

// TestDamagedTimedHashes is like TestDamagedPages, for hashes with expiring fields.
func TestDamagedTimedHashes(t *testing.T) {
	defer SmallPages(40, 100)()
	rng := rand.New(rand.NewPCG(4, 0))
	intactRecords := storeWithExpiringHash(t, 40, rng).stored
	for range 1000 {
		c := &fakeStore{stored: maps.Clone(intactRecords), now: 95 + rng.Int64N(50)}
		for _, name := range slices.Sorted(maps.Keys(intactRecords)) {
			s := intactRecords[name]
			s.Body = slices.Clone(s.Body)
			switch rng.IntN(8) {
			case 0, 1:
				s.Body[rng.IntN(len(s.Body))] = byte(rng.Uint32())
			case 2:
				s.Body = s.Body[:rng.IntN(len(s.Body))]
			}
			c.stored[name] = s
		}
		checkChangesOnly(t, c, []string{"h", "copy"}, func() []Change {
			space := c.space()
			k := space.Key([]byte("h"))
			for range 10 {
				name := []byte(strconv.Itoa(rng.IntN(45)))
				k.Hash().Update(name, name)
				k.Hash().Expire(name, 90+rng.Int64N(80))
				k.Hash().Scan(0, 10, func(_, _ []byte) {})
				k.Hash().Sample(rng, 3, func(_, _ []byte) {})
				k.Sweep(2)
			}
			if k.Exists() {
				k.CopyTo(space.Key([]byte("copy")))
			}
			changes, _ := space.Take()
			return changes
		})
	}
}

package statestore

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"
)

// TestWindowsCoverTheRangeInBothDirections reads two memtables of different density, while later commits add keys.
func TestWindowsCoverTheRangeInBothDirections(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	randomKey := func() []byte { return fmt.Append(nil, rng.IntN(3000)) }
	write := func(table *memtable.Table, keys int, commit uint64) {
		for range keys {
			if k := randomKey(); rng.IntN(5) == 0 {
				table.Remove(memtable.Hash(k), k, commit, commit-1)
			} else {
				table.Set(memtable.Hash(k), k, nil, fmt.Append(nil, commit), commit, commit-1)
			}
		}
	}
	for round := range 200 {
		view := bufferView{buffer: new(buffer), older: new(memtable.Table), memtable: new(memtable.Table), commit: 2}
		write(view.older, rng.IntN(1000), 1 /* commit */)
		write(view.memtable, rng.IntN(1000), 2 /* commit */)
		scan := &bufferScan{view: view, lo: randomKey()}
		if round%2 == 0 {
			scan.hi = randomKey()
		}
		want := memtable.MergeItems(view.older.Collect(scan.lo, scan.hi, view.commit), view.memtable.Collect(scan.lo, scan.hi, view.commit))

		// The two directions meet at a key, which may be outside the range.
		middle := randomKey()
		got := scan.beginBackward(middle)
		for scan.next != nil {
			write(view.memtable, rng.IntN(100), 3 /* commit */)
			got = slices.Concat(scan.takeBackward(), got)
		}
		got = append(got, scan.begin(middle)...)
		for scan.next != nil {
			got = append(got, scan.take()...)
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Fatalf("from %q to %q, beginning at %q:\n got %v\nwant %v", scan.lo, scan.hi, middle, got, want)
		}
	}
}

// TestAScanBackwardReadsOnlyWhatItNeeds matters because commits wait while a scan takes items from the buffer.
func TestAScanBackwardReadsOnlyWhatItNeeds(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	const keys = 2000
	// Every third key is only in Pebble.
	var stored, buffered []string
	for i := range keys {
		if pair := fmt.Sprintf("%04d=v", i); i%3 == 0 {
			stored = append(stored, pair)
		} else {
			buffered = append(buffered, pair)
		}
	}
	put(t, r, 1 /* index */, stored...)
	mustDrain(t, s)
	put(t, r, 2 /* index */, buffered...)

	it := r.NewIter(nil, nil)
	defer closeTest(t, it)
	seen := 0
	for ok := it.Last(); ok; ok = it.Prev() {
		seen++
		if want := fmt.Sprintf("%04d", keys-seen); string(it.Key()) != want {
			t.Fatalf("got the key %s, want %s", it.Key(), want)
		}
		if taken := len(it.raw.(*mergedIter).items); taken > windowFirst+4*seen {
			t.Fatalf("the scan has taken %d items for %d keys", taken, seen)
		}
	}
	if seen != keys {
		t.Errorf("the scan has returned %d keys, want %d", seen, keys)
	}
}

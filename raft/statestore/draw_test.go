package statestore

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// TestDrawsEstimateThingsOfAnyLength draws from tables and from the write buffer. The things are runs of 1 to 3,000
// keys, so they overlap the ends of blocks and of regions.
func TestDrawsEstimateThingsOfAnyLength(t *testing.T) {
	const tables, keysPerTable, draws = 12, 4000, 2000
	name := func(i int) []byte { return fmt.Appendf(nil, "k%05d", i) }
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	for table := range tables {
		flush(t, s)
		b := r.NewBatch()
		for i := range keysPerTable {
			b.Set(name(table*keysPerTable+i), make([]byte, 20+5*table))
		}
		b.SetApplied(raft.Index(table+1), 1, membership())
		if err := b.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	var things []span.Span
	for start, i := 0, 0; start < tables*keysPerTable; i++ {
		end := start + []int{1, 70, 500, 3000}[i%4]
		things = append(things, span.Of(name(start), name(end)))
		start = end
	}
	view, err := r.ScanView()
	if err != nil {
		t.Fatal(err)
	}
	defer closeTest(t, view)
	for keysMax, wantsRegions := range map[int]bool{1 << 20: false, 100: true} {
		var estimate, partCount float64
		all := func([]byte) (lo, hi []byte) { return []byte("k"), []byte("l") }
		err := view.WithDrawer([]byte("k"), []byte("l"), keysMax, rand.New(rand.NewPCG(1, 2)), all, func(d *Drawer) (err error) {
			for i := 0; i < draws && err == nil; i++ {
				err = d.Draw(func(lo, hi []byte) error {
					partCount++
					for _, thing := range things {
						if thing.Overlaps(span.Of(lo, hi)) {
							estimate += d.Weight(thing.Lo, thing.Hi) / draws
						}
					}
					return nil
				})
			}
			return err
		})
		if want := float64(len(things)); err != nil || math.Abs(estimate-want) > want/6 || partCount > draws != wantsRegions {
			t.Errorf("regions %v: estimated %.1f things from %.0f parts, error %v; want %.0f", wantsRegions, estimate, partCount, err, want)
		}
	}
}

// TestLargeValuesLeaveHalfOfTheDrawsToSmallKeys has one table with nearly all keys, and others with nearly all bytes.
func TestLargeValuesLeaveHalfOfTheDrawsToSmallKeys(t *testing.T) {
	const draws = 400
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	if err := s.ForNode.Prepare(protocol.Level5); err != nil {
		t.Fatal(err)
	}
	r := s.Replica(key(2, 1))
	for i, table := range []struct {
		prefix           string
		keys, valueBytes int
	}{{"k/large1/", 100, 64 << 10}, {"k/large2/", 100, 64 << 10}, {"k/small/", 10_000, 20}} {
		b := r.NewBatch()
		for n := range table.keys {
			b.Set(fmt.Appendf(nil, "%s%05d", table.prefix, n), make([]byte, table.valueBytes))
		}
		b.SetApplied(raft.Index(i+1), 1, membership())
		if err := b.Commit(); err != nil {
			t.Fatal(err)
		}
		flush(t, s)
	}
	view, err := r.ScanView()
	if err != nil {
		t.Fatal(err)
	}
	defer closeTest(t, view)
	var parts, partsWithSmallKeys int
	all := func([]byte) (lo, hi []byte) { return []byte("k"), []byte("l") }
	err = view.WithDrawer([]byte("k"), []byte("l"), 100, rand.New(rand.NewPCG(1, 2)), all, func(d *Drawer) (err error) {
		for i := 0; i < draws && err == nil; i++ {
			err = d.Draw(func(_, hi []byte) error {
				parts++
				if string(hi) > "k/small/" {
					partsWithSmallKeys++
				}
				return nil
			})
		}
		return err
	})
	if share := float64(partsWithSmallKeys) / float64(parts); err != nil || share < 0.4 || share > 0.6 {
		t.Errorf("%d of %d parts have small keys, error %v; want about half", partsWithSmallKeys, parts, err)
	}
}

func TestValueUpToReadsOnlySmallValues(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	if err := s.ForNode.Prepare(protocol.Level5); err != nil {
		t.Fatal(err)
	}
	r := s.Replica(key(2, 1))
	b := r.NewBatch()
	b.Set([]byte("large"), make([]byte, 2*separatedBytesMin))
	b.Set([]byte("small"), []byte("value"))
	b.SetApplied(1, 1, membership())
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	for _, place := range []string{"the write buffer", "a file"} {
		view, err := r.View()
		if err != nil {
			t.Fatal(err)
		}
		it, got := view.NewKeyIter(nil, nil), ""
		for ok := it.First(); ok; ok = it.Next() {
			value, size, err := it.ValueUpTo(len("value"))
			got += fmt.Sprintf("%q %d %v;", value, size, err)
		}
		if want := `"" 8192 <nil>;"value" 5 <nil>;`; got != want {
			t.Errorf("in %s: got %.100s, want %s", place, got, want)
		}
		closeTest(t, it)
		closeTest(t, view)
		flush(t, s)
	}
}

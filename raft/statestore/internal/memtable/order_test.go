package memtable

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// TestAWindowedScanReturnsTheContentAsOfItsStart checks that a scan in windows returns the content as of its start,
// despite writes between the windows. No window has more keys than requested.
func TestAWindowedScanReturnsTheContentAsOfItsStart(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	table := new(Table)
	commit := uint64(0)
	write := func(n int) {
		commit++
		for range n {
			key := fmt.Append(nil, "key", rng.IntN(5000))
			if rng.IntN(5) == 0 {
				table.Remove(Hash(key), key, commit, commit-1)
			} else {
				table.Set(Hash(key), key, nil, fmt.Append(nil, commit), commit, commit-1)
			}
		}
	}
	for range 50 {
		write(1 + rng.IntN(400))
		lo, hi := fmt.Append(nil, "key", rng.IntN(3000)), fmt.Append(nil, "key", 3000+rng.IntN(3000))
		scanCommit, windowSize := commit, 1+rng.IntN(100)
		want := fmt.Sprint(table.Collect(lo, hi, scanCommit))
		var got []Item
		for next := lo; next != nil; {
			var items []Item
			items, next, _ = table.window(next, hi, scanCommit, windowSize)
			if len(items) > windowSize {
				t.Fatalf("a window of at most %d keys has %d", windowSize, len(items))
			}
			got = append(got, items...)
			write(rng.IntN(20))
		}
		if fmt.Sprint(got) != want {
			t.Fatalf("the scan at commit %d from %s to %s:\n got %v\nwant %v", scanCommit, lo, hi, got, want)
		}
	}
}

// TestALargeTableIsSortedInSteps checks that no call sorts more than a step, because commits wait for it, and that commits
// between the steps do not change the result.
func TestALargeTableIsSortedInSteps(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	table := new(Table)
	write := func(n int, commit uint64) {
		for range n {
			key := fmt.Append(nil, "key", rng.IntN(20*sortStep))
			table.Set(Hash(key), key, nil, fmt.Append(nil, commit), commit, commit-1)
		}
	}
	write(10*sortStep, 1 /* commit */)
	want := fmt.Sprint(table.Collect(nil, nil, 1 /* commit */))
	for commit := uint64(2); ; commit++ {
		sortedBefore := table.order.sortedCount
		items, _, isReady := table.Scan(nil, nil, 1 /* commit */, 20*sortStep)
		if sorted := table.order.sortedCount - sortedBefore; sorted == 0 || sorted > sortStep {
			t.Fatalf("one call has sorted %d entries, want 1 to %d", sorted, sortStep)
		}
		if isReady {
			if fmt.Sprint(items) != want {
				t.Error("the scan differs from the content at its commit")
			}
			return
		}
		write(100, commit)
	}
}

func TestOnlyLargeOrFrequentScansSortATable(t *testing.T) {
	for _, c := range []struct {
		lo, hi          string
		scans, wantKeys int
		wantSorted      bool
	}{
		{lo: "few", hi: "fex", scans: 10, wantKeys: 100, wantSorted: false},
		{lo: "few", hi: "fex", scans: 100, wantKeys: 100, wantSorted: true},
		{lo: "many", hi: "manz", scans: 1, wantKeys: 10_000, wantSorted: true},
	} {
		table := new(Table)
		for kind, keys := range map[string]int{"few": 100, "many": 10_000} {
			for i := range keys {
				key := fmt.Append(nil, kind, i)
				table.Set(Hash(key), key, nil, nil, 1 /* commit */, 0 /* viewedCommit */)
			}
		}
		laterKey := []byte(c.lo + " after the view")
		table.Set(Hash(laterKey), laterKey, nil, nil, 2 /* commit */, 1 /* viewedCommit */)
		for range c.scans {
			var items []Item
			for next := []byte(c.lo); next != nil; {
				if window, end, isReady := table.Scan(next, []byte(c.hi), 1 /* commit */, 64 /* keysMax */); isReady {
					items = append(items, window...)
					next = end
				}
			}
			if len(items) != c.wantKeys {
				t.Fatalf("%+v: a scan has the wrong number of keys, %d", c, len(items))
			}
		}
		if sorted := table.order.sortedCount > 0; sorted != c.wantSorted {
			t.Errorf("in the case %+v, the table was sorted: %v", c, sorted)
		}
	}
}

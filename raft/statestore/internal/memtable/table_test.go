package memtable

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// Most tests write a single commit, and have no views.
const (
	onlyCommit = 1
	noViews    = 0
)

// TestTableSortsAsBytesDo sorts keys that have long common prefixes, different lengths, and
// zero bytes.
func TestTableSortsAsBytesDo(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		var table Table
		var want [][]byte
		for range random.IntN(200) {
			key := bytes.Repeat([]byte("x"), random.IntN(3)*7)
			for range random.IntN(20) {
				key = append(key, "ab\x00"[random.IntN(3)])
			}
			if table.find(Hash(key), key) == 0 {
				want = append(want, key)
			}
			table.Set(Hash(key), key, nil, []byte("v"), onlyCommit, noViews)
		}
		slices.SortFunc(want, bytes.Compare)
		var got [][]byte
		for _, item := range table.Collect(nil, nil, onlyCommit) {
			got = append(got, item.Key)
		}
		if fmt.Sprintf("%q", got) != fmt.Sprintf("%q", want) {
			t.Fatalf("sorted\n%q\nwant\n%q", got, want)
		}
	}
}

// TestAGrowingValueWastesLittleMemory appends to one value repeatedly.
func TestAGrowingValueWastesLittleMemory(t *testing.T) {
	var table Table
	key, value := []byte("k"), []byte{}
	for n := range 100_000 {
		value = append(value, byte(n))
		table.Set(Hash(key), key, value[:n/2], value[n/2:], onlyCommit, noViews)
	}
	if got, _, _ := table.Get(Hash(key), key, nil, onlyCommit); !bytes.Equal(got, value) {
		t.Fatal("the value differs from what was written")
	}
	if limit := 8 * len(value); table.arena.capacity() > limit {
		t.Fatalf("a value of %d bytes takes %d bytes of memory, want at most 8 times its size", len(value), table.arena.capacity())
	}
}

// TestResettingATableCostsOnlyItsCurrentContent checks that the cost of resetting a reused
// table depends on its current content, not on its largest size.
func TestResettingATableCostsOnlyItsCurrentContent(t *testing.T) {
	var table Table
	for _, n := range []int{20_000, 10} {
		for i := range n {
			key := fmt.Append(nil, i)
			table.Set(Hash(key), key, nil, key, onlyCommit, noViews)
		}
		if n == 20_000 {
			table.Reset()
		}
	}
	table.Reset()
	if table.index.capacity() > 4*10 {
		t.Fatalf("%d slots are left for 10 keys", table.index.capacity())
	}
}

// TestACommitKeepsTheVersionsThatViewsMayRead commits three batches. Only the first commit has a view.
func TestACommitKeepsTheVersionsThatViewsMayRead(t *testing.T) {
	var table Table
	key := []byte("k")
	for i, value := range []string{"first", "second", ""} {
		var batch Table
		if value == "" {
			batch.Remove(Hash(key), key, onlyCommit, noViews)
		} else {
			batch.Set(Hash(key), key, []byte(value), nil, onlyCommit, noViews)
		}
		table.Add(&batch, uint64(i+1), uint64(min(i, 1)))
	}
	if value, exists, _ := table.Get(Hash(key), key, nil, 1 /* commit */); !exists || string(value) != "first" {
		t.Errorf("the view reads %q (exists: %t), want the first value", value, exists)
	}
	if _, exists, found := table.Get(Hash(key), key, nil, 3 /* commit */); exists || !found {
		t.Errorf("after the deletion, Get returns exists=%t and found=%t, want a deleted key", exists, found)
	}
	if table.entries.len != 2 {
		t.Errorf("the table has %d versions, want 2: no view needs the second one", table.entries.len)
	}
}

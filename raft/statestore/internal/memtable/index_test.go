package memtable

import (
	"fmt"
	"math"
	"slices"
	"testing"
)

// TestKeysWithEqualHashesStayApart uses hashes that map to the last slot, so that probing
// also wraps around.
func TestKeysWithEqualHashesStayApart(t *testing.T) {
	var table Table
	hashOf := func(i int) uint32 { return math.MaxUint32 - uint32(i%3) }
	for _, keyCount := range []int{100, 40} {
		for i := range keyCount {
			table.Set(hashOf(i), fmt.Append(nil, i), nil, fmt.Append(nil, keyCount+i), onlyCommit, noViews)
		}
		for i := range 2 * keyCount {
			value, _, found := table.Get(hashOf(i), fmt.Append(nil, i), nil, onlyCommit)
			hasWrongValue := found && string(value) != fmt.Sprint(keyCount+i)
			if found != (i < keyCount) || hasWrongValue {
				t.Fatalf("key %d in a table of %d keys has the wrong result: found %t, value %q", i, keyCount, found, value)
			}
		}
		if missing := table.Fetch([]uint32{hashOf(0), 7, hashOf(1)}); !slices.Equal(missing, []uint32{7}) {
			t.Errorf("fetch reports the hashes %v as missing, want only 7", missing)
		}
		table.Reset()
	}
}

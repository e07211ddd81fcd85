package statestore

import (
	"fmt"
	"math"
	"slices"
	"testing"
)

// TestKeysWithEqualHashesStayApart uses hashes that map to the last slot, so that probing
// also wraps around.
func TestKeysWithEqualHashesStayApart(t *testing.T) {
	var table table
	hashOf := func(i int) uint32 { return math.MaxUint32 - uint32(i%3) }
	for _, keyCount := range []int{100, 40} {
		for i := range keyCount {
			table.set(hashOf(i), fmt.Append(nil, i), nil, fmt.Append(nil, keyCount+i), batchCommit, batchViewedCommit)
		}
		for i := range 2 * keyCount {
			value, _, found := table.get(hashOf(i), fmt.Append(nil, i), nil, batchCommit)
			hasWrongValue := found && string(value) != fmt.Sprint(keyCount+i)
			if found != (i < keyCount) || hasWrongValue {
				t.Fatalf("key %d in a table of %d keys has the wrong result: found %t, value %q", i, keyCount, found, value)
			}
		}
		if missing := table.fetch([]uint32{hashOf(0), 7, hashOf(1)}); !slices.Equal(missing, []uint32{7}) {
			t.Errorf("fetch reports the hashes %v as missing, want only 7", missing)
		}
		table.reset()
	}
}

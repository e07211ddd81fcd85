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
	for _, keys := range []int{100, 40} {
		for i := range keys {
			table.set(hashOf(i), fmt.Append(nil, i), nil, fmt.Append(nil, keys+i), batchCommit, batchSeen)
		}
		for i := range 2 * keys {
			value, _, found := table.get(hashOf(i), fmt.Append(nil, i), nil, batchCommit)
			if found != (i < keys) || found && string(value) != fmt.Sprint(keys+i) {
				t.Fatalf("key %d of %d: found %t, value %q", i, keys, found, value)
			}
		}
		if missing := table.fetch([]uint32{hashOf(0), 7, hashOf(1)}); !slices.Equal(missing, []uint32{7}) {
			t.Errorf("a fetch misses the hashes %v", missing)
		}
		table.reset()
	}
}

package keyspace

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// TestSplice changes random values at one position, and rebuilds the new value from the result of
// Splice.
func TestSplice(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	random := func(n int) []byte {
		b := make([]byte, n)
		for i := range b {
			// A small alphabet produces many equal bytes.
			b[i] = byte('a' + rng.IntN(2))
		}
		return b
	}
	worthwhile := 0
	for range 5000 {
		before := random(1 + rng.IntN(8000))
		at := rng.IntN(len(before) + 1)
		cut := min(rng.IntN(40), len(before)-at)
		body := slices.Concat(before[:at], random(rng.IntN(40)), before[at+cut:])
		c := Change{Body: body, before: before}
		offset, removedBytes, insert, ok := c.Splice()
		if !ok {
			continue
		}
		worthwhile++
		if got := slices.Concat(before[:offset], insert, before[offset+removedBytes:]); string(got) != string(body) {
			t.Fatalf("%d bytes, changed at %d: cut %d at %d and insert %d gives another value", len(before), at, removedBytes, offset, len(insert))
		}
		if len(insert) > 40 {
			t.Fatalf("the splice inserts %d bytes, but at most 40 have changed", len(insert))
		}
	}
	if worthwhile < 4000 {
		t.Errorf("only %d of 5000 changes became splices", worthwhile)
	}
}

func TestSmallRemainders(t *testing.T) {
	for _, c := range []struct {
		change Change
		want   bool
	}{
		{Change{Existed: true, Deleted: true}, true},
		// The key was deleted without being read.
		{Change{Deleted: true}, false},
		{Change{Existed: true, before: []byte("ab"), Body: []byte("a")}, true},
		{Change{Existed: true, before: []byte("ab"), Body: []byte("cd")}, false},
		{Change{Existed: true, before: make([]byte, 2*spliceMin), Body: make([]byte, spliceMin)}, false},
	} {
		if got := c.change.IsSmallRemainder(); got != c.want {
			t.Errorf("%+v: got %t", c.change, got)
		}
	}
}

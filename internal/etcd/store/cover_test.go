package store

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// After SetRanges, a query must select a key if and only if one of the ranges contains it.
func TestACoverHasExactlyTheKeysOfItsRanges(t *testing.T) {
	keys := [][]byte{{0}, {0, 0}, []byte("a"), []byte("a\x00"), []byte("aa"), []byte("b"), []byte("c"), {0xff}}
	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		var spans []keyRange
		var bounds []Bounds
		for range 1 + random.IntN(4) {
			i := random.IntN(len(keys) - 1)
			s := keyRange{keys[i], [][]byte{nil, nil, everything, keys[i+1],
				keys[i+1+random.IntN(len(keys)-i-1)]}[random.IntN(5)]}
			spans = append(spans, s)
			bounds = append(bounds, BoundsOf(s.key, s.end))
		}
		var q EventsQuery
		q.SetRanges(bounds)
		for _, key := range keys {
			got := InRange(q.Key, q.End, key) && (len(q.Only) == 0 || inBounds(q.Only, key))
			if got != slices.ContainsFunc(spans, func(s keyRange) bool { return s.contains(key) }) {
				t.Fatalf("the query that covers %q selects the key %q: %v, want the opposite", spans, key, got)
			}
		}
	}
}

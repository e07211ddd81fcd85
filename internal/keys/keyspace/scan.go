package keyspace

import (
	"cmp"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// scanWhole is how many elements a page of a scan has at least. Redis returns a hash of up to 512 fields
// in one page too, and there are programs that read no further.
const scanWhole = 512

// scan visits a page of a collection's elements, about count of them, and returns the cursor of the next
// page, or 0 at the end.
func scan[T any](elements []T, name func(T) []byte, cursor uint64, count int, visit func(T)) (next uint64) {
	if len(elements) <= scanWhole || cursor == 0 && len(elements) <= count {
		for _, e := range elements {
			visit(e)
		}
		return 0
	}
	type placed struct {
		at      uint64
		element T
	}
	var rest []placed
	for _, e := range elements {
		if at := scanPlace(name(e)); at >= cursor {
			rest = append(rest, placed{at, e})
		}
	}
	slices.SortFunc(rest, func(a, b placed) int { return cmp.Compare(a.at, b.at) })
	for i, p := range rest {
		if i >= max(count, scanWhole) && p.at != rest[i-1].at {
			return p.at
		}
		visit(p.element)
	}
	return 0
}

// scanPlace is an element's place in a scan. It depends on the name only, so that a cursor stays valid. It
// is never 0, and clients may read it as a signed number.
func scanPlace(name []byte) uint64 { return xxhash.Sum64(name)>>1 | 1 }

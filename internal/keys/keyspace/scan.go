package keyspace

import (
	"cmp"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// scanPageMin is the minimum number of elements in a page of a scan. In this file, a page is the reply to one scan
// command. Redis also returns a hash of up to 512 fields in one page, and some applications read only the first page.
const scanPageMin = 512

// scan visits a page of a collection's elements, about count of them, and returns the cursor of the next
// page, or 0 at the end.
func scan[T any](elements []T, name func(T) []byte, cursor uint64, count int, visit func(T)) (next uint64) {
	fitsFirstPage := cursor == 0 && len(elements) <= count
	if len(elements) <= scanPageMin || fitsFirstPage {
		for _, e := range elements {
			visit(e)
		}
		return 0
	}
	type positionedElement struct {
		position uint64
		element  T
	}
	var rest []positionedElement
	for _, e := range elements {
		if position := scanPosition(name(e)); position >= cursor {
			rest = append(rest, positionedElement{position, e})
		}
	}
	slices.SortFunc(rest, func(a, b positionedElement) int { return cmp.Compare(a.position, b.position) })
	for i, p := range rest {
		if i >= max(count, scanPageMin) && p.position != rest[i-1].position {
			return p.position
		}
		visit(p.element)
	}
	return 0
}

// scanPosition returns an element's position in scan order. It depends only on the name, so cursors stay valid when the
// collection changes. It is never 0, and fits in an int64, because some clients parse cursors as signed.
func scanPosition(name []byte) uint64 { return xxhash.Sum64(name)>>1 | 1 }

package keyspace

import (
	"cmp"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// scanPageMin is the minimum number of elements in a page of a scan. In this file, a page is the reply to one scan
// command. Redis also returns a hash of up to 512 fields in one page, and some applications read only the first page.
const scanPageMin = 512

// scan implements HSCAN, SSCAN and ZSCAN for a collection that is stored in one record. It visits about count elements, and
// returns the cursor of the next page, or 0 at the end.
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
		if position := scanPosition(name(e)); cursorAt(position) >= cursorAt(cursor) {
			rest = append(rest, positionedElement{position, e})
		}
	}
	slices.SortFunc(rest, func(a, b positionedElement) int { return cmp.Compare(a.position, b.position) })
	for i, p := range rest {
		if i >= max(count, scanPageMin) && cursorAt(p.position) != cursorAt(rest[i-1].position) {
			return cursorAt(p.position)
		}
		visit(p.element)
	}
	return 0
}

// scanPosition returns an element's position in scan order. It depends only on the name, so cursors stay valid when the
// collection changes. It is never 0, and fits in an int64, because some clients parse cursors as signed.
func scanPosition(name []byte) uint64 { return xxhash.Sum64(name)>>1 | 1 }

// cursorShift is the number of low bits of a position that a cursor ignores. A page never ends between two elements that
// differ only in those, so the other 31 bits are enough to continue.
const cursorShift = 32

// cursorAt returns the cursor with which a scan continues at a position. It is never above the position.
func cursorAt(position uint64) uint64 { return position>>cursorShift<<cursorShift | 1 }

// ShortCursor returns the form of a collection's cursor that fits into 31 bits.
func ShortCursor(cursor uint64) uint64 { return cursor >> cursorShift }

// StartCursor returns a cursor other than 0 that leads to the beginning of a collection. That is 1, at which no page ends.
// Below feature level 9, a node may skip the lowest position for 1, so the result is longStartCursor.
func StartCursor(level uint32) uint64 {
	if level < protocol.Level9 {
		return longStartCursor
	}
	return 1
}

const longStartCursor = 1 << (63 - cursorShift)

// LongCursor is the inverse of ShortCursor. It returns 0 for a StartCursor, and other cursors as they are.
func LongCursor(cursor uint64) uint64 {
	switch {
	case cursor == longStartCursor, cursor == 1:
		return 0
	case cursor < 1<<(63-cursorShift):
		return cursor << cursorShift
	}
	return cursor
}

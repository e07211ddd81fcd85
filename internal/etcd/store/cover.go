package store

import (
	"bytes"
	"slices"
	"sort"
)

// Bounds is the half-open key range [From, To). An empty To means no upper bound.
type Bounds struct{ From, To []byte }

// BoundsOf converts a range from etcd's notation.
func BoundsOf(key, end []byte) Bounds {
	switch string(end) {
	case "":
		return Bounds{key, slices.Concat(key, []byte{0})}
	case "\x00":
		return Bounds{From: key}
	}
	return Bounds{key, end}
}

func (b Bounds) endsAfter(key []byte) bool { return len(b.To) == 0 || string(key) < string(b.To) }

// onlyBytesMax limits the size of the list of subranges, EventsQuery.Only.
const onlyBytesMax = 1 << 20

// SetRanges sets the query to the union of the given ranges, of which there must be at least one. If the list of ranges
// exceeds onlyBytesMax, the query also includes the keys between the ranges. SetRanges sorts and merges the ranges in
// place, and the query may keep the slice.
func (q *EventsQuery) SetRanges(ranges []Bounds) {
	slices.SortFunc(ranges, func(a, b Bounds) int { return bytes.Compare(a.From, b.From) })
	mergedRanges := ranges[:1]
	for _, b := range ranges[1:] {
		switch last := &mergedRanges[len(mergedRanges)-1]; {
		case !last.endsAfter(b.From):
			mergedRanges = append(mergedRanges, b)
		case len(last.To) > 0 && b.endsAfter(last.To):
			last.To = b.To
		}
	}
	size := 0
	for _, b := range mergedRanges {
		size += 32 + len(b.From) + len(b.To)
	}
	q.Key = mergedRanges[0].From
	q.End = mergedRanges[len(mergedRanges)-1].To
	q.Only = nil
	if len(q.End) == 0 {
		q.End = []byte{0}
	}
	if len(mergedRanges) > 1 && size <= onlyBytesMax {
		q.Only = mergedRanges
	}
}

// inBounds reports whether key is in one of the ranges, which must be sorted and disjoint.
func inBounds(ranges []Bounds, key []byte) bool {
	i := sort.Search(len(ranges), func(i int) bool { return ranges[i].endsAfter(key) })
	return i < len(ranges) && string(ranges[i].From) <= string(key)
}

package span

import (
	"bytes"
	"slices"
)

// Span is the range of keys [Lo, Hi). Both bounds are set, and include the prefix of a replica.
type Span struct{ Lo, Hi []byte }

// Of returns the span [lo, hi).
func Of(lo, hi []byte) Span { return Span{lo, hi} }

// KeyAfter returns the smallest key that is greater than key, in new memory.
func KeyAfter(key []byte) []byte { return append(slices.Clip(key), 0) }

// Less reports whether a sorts before b.
func Less(a, b []byte) bool { return bytes.Compare(a, b) < 0 }

// Lower returns the smaller key.
func Lower(a, b []byte) []byte {
	if Less(a, b) {
		return a
	}
	return b
}

// Higher returns the greater key.
func Higher(a, b []byte) []byte {
	if Less(a, b) {
		return b
	}
	return a
}

// IsEmpty reports whether the span has no keys.
func (s Span) IsEmpty() bool { return !Less(s.Lo, s.Hi) }

// Equal reports whether two spans have the same bounds.
func (s Span) Equal(o Span) bool { return bytes.Equal(s.Lo, o.Lo) && bytes.Equal(s.Hi, o.Hi) }

// Contains reports whether a key lies in the span.
func (s Span) Contains(key []byte) bool { return !Less(key, s.Lo) && Less(key, s.Hi) }

// Within returns the intersection of two spans.
func (s Span) Within(o Span) Span { return Span{Higher(s.Lo, o.Lo), Lower(s.Hi, o.Hi)} }

// Overlaps reports whether two spans have a key in common.
func (s Span) Overlaps(o Span) bool { return !s.Within(o).IsEmpty() }

// Set is a set of keys. Its elements are sorted and do not touch each other. No method changes its receiver.
type Set []Span

// Contains reports whether a key lies in the set.
func (ss Set) Contains(key []byte) bool {
	return slices.ContainsFunc(ss, func(s Span) bool { return s.Contains(key) })
}

// Overlaps reports whether the set has a key of a span.
func (ss Set) Overlaps(o Span) bool { return slices.ContainsFunc(ss, o.Overlaps) }

// With returns the union.
func (ss Set) With(others ...Span) (union Set) {
	all := slices.DeleteFunc(slices.Concat(ss, others), Span.IsEmpty)
	slices.SortFunc(all, func(a, b Span) int { return bytes.Compare(a.Lo, b.Lo) })
	for _, s := range all {
		if last := len(union) - 1; last >= 0 && !Less(union[last].Hi, s.Lo) {
			union[last].Hi = Higher(union[last].Hi, s.Hi)
		} else {
			union = append(union, s)
		}
	}
	return union
}

// Within returns the intersection.
func (ss Set) Within(o Span) (common Set) {
	for _, s := range ss {
		if s.Overlaps(o) {
			common = append(common, s.Within(o))
		}
	}
	return common
}

// Without returns the difference.
func (ss Set) Without(o Span) Set {
	var parts []Span
	for _, s := range ss {
		parts = append(parts, Span{s.Lo, Lower(s.Hi, o.Lo)}, Span{Higher(s.Lo, o.Hi), s.Hi})
	}
	return Set{}.With(parts...)
}

// PrefixBytes is the length of the prefix with which all keys of a replica begin.
const PrefixBytes = 16

// All returns the span that covers all replicas.
func All() Span { return Of([]byte{0}, bytes.Repeat([]byte{0xff}, PrefixBytes)) }

package statestore

import (
	"bytes"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// span is the range of keys [lo, hi). Both bounds are set, and include the prefix of a replica.
type span struct{ lo, hi []byte }

// spanOf returns the span of all keys of a replica, including its applied record.
func spanOf(id raft.ReplicaKey) span {
	prefix := appendPrefix(nil, id)
	return span{prefix, successor(prefix)}
}

// allKeys returns the span that covers all replicas.
func allKeys() span { return span{[]byte{0}, bytes.Repeat([]byte{0xff}, prefixBytes)} }

// keyAfter returns the smallest key that is greater than key, in new memory.
func keyAfter(key []byte) []byte { return append(slices.Clip(key), 0) }

func less(a, b []byte) bool { return bytes.Compare(a, b) < 0 }

func lower(a, b []byte) []byte {
	if less(a, b) {
		return a
	}
	return b
}

func higher(a, b []byte) []byte {
	if less(a, b) {
		return b
	}
	return a
}

func (s span) isEmpty() bool            { return !less(s.lo, s.hi) }
func (s span) equal(o span) bool        { return bytes.Equal(s.lo, o.lo) && bytes.Equal(s.hi, o.hi) }
func (s span) contains(key []byte) bool { return !less(key, s.lo) && less(key, s.hi) }

// within returns the intersection of two spans.
func (s span) within(o span) span   { return span{higher(s.lo, o.lo), lower(s.hi, o.hi)} }
func (s span) overlaps(o span) bool { return !s.within(o).isEmpty() }

// spans is a set of keys. Its elements are sorted and do not touch each other. No method changes its receiver.
type spans []span

func (ss spans) contains(key []byte) bool {
	return slices.ContainsFunc(ss, func(s span) bool { return s.contains(key) })
}

func (ss spans) overlaps(o span) bool { return slices.ContainsFunc(ss, o.overlaps) }

// with returns the union.
func (ss spans) with(others ...span) (union spans) {
	all := slices.DeleteFunc(slices.Concat(ss, others), span.isEmpty)
	slices.SortFunc(all, func(a, b span) int { return bytes.Compare(a.lo, b.lo) })
	for _, s := range all {
		if last := len(union) - 1; last >= 0 && !less(union[last].hi, s.lo) {
			union[last].hi = higher(union[last].hi, s.hi)
		} else {
			union = append(union, s)
		}
	}
	return union
}

// within returns the intersection.
func (ss spans) within(o span) (common spans) {
	for _, s := range ss {
		if s.overlaps(o) {
			common = append(common, s.within(o))
		}
	}
	return common
}

// without returns the difference.
func (ss spans) without(o span) spans {
	var parts []span
	for _, s := range ss {
		parts = append(parts, span{s.lo, lower(s.hi, o.lo)}, span{higher(s.lo, o.hi), s.hi})
	}
	return spans{}.with(parts...)
}

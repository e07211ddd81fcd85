package sampling

import (
	"bytes"
	"slices"
	"sort"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/tally"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// nameRange is the range [lo, hi) of stored names. If hi is nil, it has no end.
type nameRange struct {
	lo, hi []byte
	class  int
}

// nameRanges returns the sorted, disjoint ranges in which a query may find keys that a user may read. A nil user may
// read all keys.
func nameRanges(q *flotillav1.GetUsageRequest, user *access.User) (ranges []nameRange) {
	etcd := []byte(keyname.EtcdPrefix)
	reservedFrom, reservedTo := keyname.ReservedRange()
	zones := []nameRange{{hi: etcd}, {etcd, successor(etcd), tally.EtcdClass}, {lo: successor(etcd), hi: reservedFrom}, {lo: reservedTo}}
	for db := range keyname.DatabaseCount {
		if q.Database != nil && int(q.GetDatabase()) != db {
			continue
		}
		for _, prefix := range readablePrefixes(user, db, q.Prefix) {
			if db != 0 {
				stored := keyname.InDatabase(db, prefix)
				ranges = append(ranges, nameRange{stored, successor(stored), db})
				continue
			}
			for _, r := range zones {
				if bytes.Compare(prefix, r.lo) > 0 {
					r.lo = prefix
				}
				if end := successor(prefix); end != nil && isBefore(end, r.hi) {
					r.hi = end
				}
				if isBefore(r.lo, r.hi) {
					ranges = append(ranges, r)
				}
			}
		}
	}
	slices.SortFunc(ranges, func(a, b nameRange) int { return bytes.Compare(a.lo, b.lo) })
	return ranges
}

// readablePrefixes narrows a prefix to where a user's patterns can match. No result begins with another.
func readablePrefixes(user *access.User, db int, prefix []byte) (prefixes [][]byte) {
	if user == nil {
		return [][]byte{prefix}
	}
	for _, readable := range slices.SortedFunc(slices.Values(access.ReadablePrefixes(user, db)), bytes.Compare) {
		isCovered := len(prefixes) > 0 && bytes.HasPrefix(readable, prefixes[len(prefixes)-1])
		switch {
		case bytes.HasPrefix(prefix, readable):
			return [][]byte{prefix}
		case bytes.HasPrefix(readable, prefix) && !isCovered:
			prefixes = append(prefixes, readable)
		}
	}
	return prefixes
}

// pageRanges returns the ranges of the pages of the keys in some ranges.
func pageRanges(keys []nameRange) (pages []nameRange) {
	for _, r := range keys {
		lo, hi := keyname.PagesBetween(r.lo, r.hi)
		if r.hi == nil {
			_, hi = keyname.PageRange()
		}
		pages = append(pages, nameRange{lo, hi, r.class})
	}
	return pages
}

// isBefore reports whether a name is below a bound, which is nil if there is none.
func isBefore(name, bound []byte) bool { return bound == nil || bytes.Compare(name, bound) < 0 }

// successor returns the first name after all names with a prefix, or nil if there is none.
func successor(prefix []byte) []byte {
	for i, b := range slices.Backward(prefix) {
		if b != 0xff {
			return append(slices.Clone(prefix[:i]), b+1)
		}
	}
	return nil
}

// shardCopy is a shard as a group stores it.
type shardCopy struct {
	shard shardmap.ShardID
	// The store keys of the copy begin with space, and are below end.
	space, end []byte
	// hasHadPages is false if the copy has no pages.
	hasHadPages bool
	// exactBytes is the size of its keys that were counted exactly, and drawnBytes is the estimate for the others.
	exactBytes, drawnBytes float64
	// draws counts the draws that have met its keys.
	draws int
}

// selection is a set of store keys: the same ranges of names in each of some copies. Both lists are sorted.
type selection struct {
	copies []*shardCopy
	ranges []nameRange
}

// storeRange is the range [lo, hi) of store keys that one nameRange takes in one copy.
type storeRange struct {
	lo, hi []byte
	copy   *shardCopy
	// copyIndex is the position of the copy in the selection.
	copyIndex int
	class     int
}

// from returns the first range of the selection that ends after a store key. It omits what lies before that key.
func (s selection) from(key []byte) (r storeRange, exists bool) {
	i := sort.Search(len(s.copies), func(i int) bool { return bytes.Compare(key, s.copies[i].end) < 0 })
	for ; i < len(s.copies); i++ {
		c := s.copies[i]
		name, isInCopy := bytes.CutPrefix(key, c.space)
		if !isInCopy {
			name = nil
		}
		j := sort.Search(len(s.ranges), func(j int) bool { return isBefore(name, s.ranges[j].hi) })
		if j == len(s.ranges) {
			continue
		}
		names := s.ranges[j]
		if bytes.Compare(name, names.lo) < 0 {
			name = names.lo
		}
		r = storeRange{lo: slices.Concat(c.space, name), hi: c.end, copy: c, copyIndex: i, class: names.class}
		if names.hi != nil {
			r.hi = slices.Concat(c.space, names.hi)
		}
		return r, true
	}
	return storeRange{}, false
}

// withClasses returns the part of the selection whose classes pass a test.
func (s selection) withClasses(keep func(class int) bool) selection {
	s.ranges = slices.DeleteFunc(slices.Clone(s.ranges), func(r nameRange) bool { return !keep(r.class) })
	if len(s.ranges) == 0 {
		s.copies = nil
	}
	return s
}

// end returns a store key after all keys of the selection.
func (s selection) end() []byte {
	if len(s.copies) == 0 {
		return nil
	}
	return s.copies[len(s.copies)-1].end
}

package statestore

import (
	"slices"
	"sort"
	"sync"
)

// order holds the entry numbers of a table, sorted by key, for scans. A scan that
// uses it only adds the keys that were written since the last one. So the cost of
// frequent scans depends on what they read and not on what was written recently.
type order struct {
	mu     sync.Mutex // guards all below, because concurrent readers update the order
	most   []int32    // sorted; never modified, only replaced
	recent []int32    // the remaining keys, in the same way; a small part
	seen   int        // number of the table's entries that are in either list
	sifted int        // what scans have spent since then to do without it; see sifts
}

// recentMin and recentPart limit the recent list, which is copied whenever keys
// are added: to recentMin keys plus one recentPart-th of the others.
const (
	recentMin  = 256
	recentPart = 16
)

const (
	siftedPerSorted = 128 // about as many keys are tested against a range in the time that sorting takes for one
	siftedPart      = 16  // a range with more than this part of the unsorted keys is not worth sifting for
)

// sifts reports whether a scan should pick the keys in [lo, hi) from all entries instead of using the order. Sorting a
// full table holds up commits for tens of milliseconds, which is too much for a rare scan of a few keys. So scans sift
// until they have spent half of what sorting would cost.
func (t *table) sifts(lo, hi []byte) bool {
	o := &t.order
	o.mu.Lock()
	defer o.mu.Unlock()
	unsorted, pass := t.entries.len-o.seen, t.entries.len/siftedPerSorted
	if o.sifted+pass >= unsorted/2 {
		return false
	}
	found := 0
	for range t.candidates(lo, hi) {
		if found++; found > unsorted/siftedPart {
			return false
		}
	}
	o.sifted += pass + found
	return true
}

// sorted returns the numbers of all keys, in two sorted lists.
func (t *table) sorted() (most, recent []int32) {
	o := &t.order
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.seen == t.entries.len {
		return o.most, o.recent
	}
	var added []ref
	for n := int32(o.seen) + 1; int(n) <= t.entries.len; n++ {
		if !t.entry(n).old {
			added = append(added, ref{entry: n})
		}
	}
	o.seen, o.sifted = t.entries.len, 0
	t.sort(added, 0)
	numbers := make([]int32, len(added))
	for i, r := range added {
		numbers[i] = r.entry
	}
	o.recent = t.mergeOrders(o.recent, numbers)
	if len(o.recent) > recentMin+len(o.most)/recentPart {
		o.most, o.recent = t.mergeOrders(o.most, o.recent), nil
	}
	return o.most, o.recent
}

func (t *table) numberedKey(n int32) []byte { return t.keyOf(t.entry(n)) }

// mergeOrders merges two sorted lists. b is usually the shorter one.
func (t *table) mergeOrders(a, b []int32) []int32 {
	if len(a) == 0 {
		return b
	}
	all := make([]int32, 0, len(a)+len(b))
	for _, n := range b {
		i := t.search(a, t.numberedKey(n))
		all = append(append(all, a[:i]...), n)
		a = a[i:]
	}
	return append(all, a...)
}

// search returns the position of the first key in a sorted list that is not less
// than key.
func (t *table) search(numbers []int32, key []byte) int {
	return sort.Search(len(numbers), func(i int) bool { return string(t.numberedKey(numbers[i])) >= string(key) })
}

// window returns the first items in [from, hi) as of a commit, and looks at no
// more than n keys. If there may be more, end is the key to continue from;
// otherwise it is nil.
func (t *table) window(from, hi []byte, commit uint64, n int) (items []tableItem, end []byte) {
	if t == nil || t.keys == 0 {
		return nil, nil
	}
	most, recent := t.sorted()
	most, recent = most[t.search(most, from):], recent[t.search(recent, from):]
	for len(most)+len(recent) > 0 {
		next := &most
		if len(most) == 0 || len(recent) > 0 && string(t.numberedKey(recent[0])) < string(t.numberedKey(most[0])) {
			next = &recent
		}
		number := (*next)[0]
		*next = (*next)[1:]
		key := t.numberedKey(number)
		if hi != nil && string(key) >= string(hi) {
			break
		}
		n--
		if n < 0 {
			return items, key
		}
		if e := t.at(number, commit); e != nil {
			items = append(items, tableItem{key: key, value: t.valueOf(e), deleted: e.deleted})
		}
	}
	return items, nil
}

// A scan may need a single key or all of them. So it reads the buffer in windows
// of increasing size.
const (
	windowFirst = 16
	windowMax   = 4096
)

// bufferScan delivers a buffer's items in [lo, hi) to a scan, in windows. Both
// bounds are without the replica's prefix.
type bufferScan struct {
	view   bufferView
	lo, hi []byte
	next   []byte // where to continue; nil at the end
	size   int    // size of the next window
}

// begin returns the first window, starting at a key.
func (a *bufferScan) begin(from []byte) []tableItem {
	a.next, a.size = from, windowFirst
	if string(from) < string(a.lo) {
		a.next = a.lo
	}
	return a.take()
}

// take returns the next window.
func (a *bufferScan) take() []tableItem {
	v := a.view
	v.buffer.mu.RLock()
	defer v.buffer.mu.RUnlock()
	below, endBelow := a.windowOf(v.older)
	above, endAbove := a.windowOf(v.table)
	a.size = min(4*a.size, windowMax)
	a.next = endBelow
	if endBelow == nil || endAbove != nil && string(endAbove) < string(endBelow) {
		a.next = endAbove
	}
	if a.next != nil {
		below, above = upTo(below, a.next), upTo(above, a.next)
	}
	return mergeItems(below, above)
}

// windowOf returns a table's part of the next window, or all that it has left if sifting is cheaper.
func (a *bufferScan) windowOf(t *table) (items []tableItem, end []byte) {
	if t != nil && t.sifts(a.next, a.hi) {
		return t.collect(a.next, a.hi, a.view.commit), nil
	}
	return t.window(a.next, a.hi, a.view.commit, a.size)
}

// rest returns all items, from the first.
func (a *bufferScan) rest() []tableItem {
	a.next = nil
	return a.view.collect(a.lo, a.hi)
}

// upTo returns the items before a key.
func upTo(items []tableItem, end []byte) []tableItem {
	i, _ := slices.BinarySearchFunc(items, end, func(item tableItem, end []byte) int {
		if string(item.key) < string(end) {
			return -1
		}
		return 1
	})
	return items[:i]
}

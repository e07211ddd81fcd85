package statestore

import (
	"slices"
	"sort"
	"sync"
)

// order holds the entry numbers of a table, sorted by key, for scans. Each scan only has to
// add the keys that were written since the previous scan. So the cost of frequent scans
// depends on how much they read, and not on the size of the table.
type order struct {
	// mu guards the fields below, because concurrent readers update the order.
	mu sync.Mutex
	// most holds the bulk of the entries. It is replaced, never modified.
	most []int32
	// recent holds the few remaining entries. It is replaced, never modified.
	recent []int32
	// seen is the number of the table's entries that are in either list.
	seen int
	// filterCost is the work that scans have spent on filtering since the last sort; see
	// prefersFiltering.
	filterCost int
}

// The recent list is copied whenever keys are added, so it is limited to
// recentMin+len(most)/recentPart keys.
const (
	recentMin  = 256
	recentPart = 16
)

const (
	// filteredPerSorted is roughly how many keys can be tested against a range in the time
	// that it takes to sort one.
	filteredPerSorted = 128
	// Filtering does not pay for a range with more than 1/filteredPart of the unsorted keys.
	filteredPart = 16
)

// prefersFiltering reports whether a scan should filter all entries for the keys in [lo,
// hi) instead of using the order. Sorting a full table blocks commits for tens of
// milliseconds, which is too much for a rare scan of a few keys. So scans filter until they
// have spent half of what sorting would cost.
func (t *table) prefersFiltering(lo, hi []byte) bool {
	o := &t.order
	o.mu.Lock()
	defer o.mu.Unlock()
	unsorted, pass := t.entries.len-o.seen, t.entries.len/filteredPerSorted
	if o.filterCost+pass >= unsorted/2 {
		return false
	}
	found := 0
	for range t.candidates(lo, hi) {
		found++
		if found > unsorted/filteredPart {
			return false
		}
	}
	o.filterCost += pass + found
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
	o.seen = t.entries.len
	o.filterCost = 0
	t.sort(added, 0)
	numbers := make([]int32, len(added))
	for i, r := range added {
		numbers[i] = r.entry
	}
	o.recent = t.mergeOrders(o.recent, numbers)
	if len(o.recent) > recentMin+len(o.most)/recentPart {
		o.most = t.mergeOrders(o.most, o.recent)
		o.recent = nil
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
	most = most[t.search(most, from):]
	recent = recent[t.search(recent, from):]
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
	// next is the key at which to continue, or nil at the end.
	next []byte
	// size is the size of the next window.
	size int
}

// begin returns the first window, starting at a key.
func (a *bufferScan) begin(from []byte) []tableItem {
	a.next = from
	a.size = windowFirst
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
		below = upTo(below, a.next)
		above = upTo(above, a.next)
	}
	return mergeItems(below, above)
}

// windowOf returns a table's part of the next window. If filtering is cheaper, it returns
// all remaining items of the table.
func (a *bufferScan) windowOf(t *table) (items []tableItem, end []byte) {
	if t != nil && t.prefersFiltering(a.next, a.hi) {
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

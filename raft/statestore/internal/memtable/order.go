package memtable

import (
	"sort"
	"sync"
)

// order holds the entry numbers of a table, sorted by key, for scans. Each scan only has to
// add the keys that were written since the previous scan. So the cost of frequent scans
// depends on how much they read, and not on the size of the table.
type order struct {
	// mu guards the fields below, because concurrent readers update the order.
	mu sync.Mutex
	// settled holds most of the entries. It is replaced, never modified.
	settled []int32
	// recent holds the few remaining entries. It is replaced, never modified.
	recent []int32
	// sortedCount is the number of the table's entries that are in either list.
	sortedCount int
	// filterCost is the work that scans have spent on filtering since the last sort; see
	// prefersFiltering.
	filterCost int
}

// The recent list is copied whenever keys are added, so it is limited to
// recentMin+len(settled)/recentPart keys.
const (
	recentMin  = 256
	recentPart = 16
)

const (
	// filteredPerSorted is roughly how many keys can be tested against a range in the time
	// that it takes to sort one.
	filteredPerSorted = 128
	// Filtering is not worthwhile for a range with more than 1/filteredPart of the unsorted keys.
	filteredPart = 16
)

// prefersFiltering reports whether a scan should filter all entries for the keys in [lo,
// hi) instead of using the order. Sorting a full table blocks commits for tens of
// milliseconds, which is too much for a rare scan of a few keys. So scans filter until they
// have spent half of what sorting would cost.
func (t *Table) prefersFiltering(lo, hi []byte) bool {
	o := &t.order
	o.mu.Lock()
	defer o.mu.Unlock()
	unsortedCount, passCost := t.entries.len-o.sortedCount, t.entries.len/filteredPerSorted
	if o.filterCost+passCost >= unsortedCount/2 {
		return false
	}
	matches := 0
	for range t.candidates(lo, hi) {
		matches++
		if matches > unsortedCount/filteredPart {
			return false
		}
	}
	o.filterCost += passCost + matches
	return true
}

// sorted returns the entry numbers of all keys, in two sorted lists.
func (t *Table) sorted() (settled, recent []int32) {
	o := &t.order
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.sortedCount == t.entries.len {
		return o.settled, o.recent
	}
	var added []Ref
	for n := int32(o.sortedCount) + 1; int(n) <= t.entries.len; n++ {
		if !t.entry(n).isSuperseded {
			added = append(added, Ref{entry: n})
		}
	}
	o.sortedCount = t.entries.len
	o.filterCost = 0
	t.sort(added, 0)
	numbers := make([]int32, len(added))
	for i, r := range added {
		numbers[i] = r.entry
	}
	o.recent = t.mergeOrders(o.recent, numbers)
	if len(o.recent) > recentMin+len(o.settled)/recentPart {
		o.settled = t.mergeOrders(o.settled, o.recent)
		o.recent = nil
	}
	return o.settled, o.recent
}

func (t *Table) numberedKey(n int32) []byte { return t.Key(t.entry(n)) }

// beginsBefore reports whether a sorted list has a key that is less than the key of entry n.
func (t *Table) beginsBefore(numbers []int32, n int32) bool {
	return len(numbers) > 0 && string(t.numberedKey(numbers[0])) < string(t.numberedKey(n))
}

// mergeOrders merges two sorted lists. b is usually the shorter one.
func (t *Table) mergeOrders(a, b []int32) []int32 {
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
func (t *Table) search(numbers []int32, key []byte) int {
	return sort.Search(len(numbers), func(i int) bool { return string(t.numberedKey(numbers[i])) >= string(key) })
}

// window returns the first items in [lo, hi) as of a commit, and looks at no more than keysMax keys. If there may be
// more items, the result end is the key to continue from. Otherwise it is nil.
func (t *Table) window(lo, hi []byte, commit uint64, keysMax int) (items []Item, end []byte) {
	if t == nil || t.keyCount == 0 {
		return nil, nil
	}
	settled, recent := t.sorted()
	settled = settled[t.search(settled, lo):]
	recent = recent[t.search(recent, lo):]
	for len(settled)+len(recent) > 0 {
		nextList := &settled
		if len(settled) == 0 || t.beginsBefore(recent, settled[0]) {
			nextList = &recent
		}
		number := (*nextList)[0]
		*nextList = (*nextList)[1:]
		key := t.numberedKey(number)
		if hi != nil && string(key) >= string(hi) {
			break
		}
		keysMax--
		if keysMax < 0 {
			return items, key
		}
		if e := t.versionAt(number, commit); e != nil {
			items = append(items, Item{Key: key, Value: t.Value(e), Deleted: e.deleted})
		}
	}
	return items, nil
}

// Scan returns the first items in [lo, hi) as of a commit. It looks at no more than keysMax keys, unless filtering is
// cheaper, in which case it returns all items. If there may be more items, the result end is the key to continue from.
// Otherwise it is nil. t may be nil.
func (t *Table) Scan(lo, hi []byte, commit uint64, keysMax int) (items []Item, end []byte) {
	if t != nil && t.prefersFiltering(lo, hi) {
		return t.Collect(lo, hi, commit), nil
	}
	return t.window(lo, hi, commit, keysMax)
}

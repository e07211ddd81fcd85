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

// sortStep is how many entries one call of Scan sorts. The caller blocks commits meanwhile, and a full table of small
// records would block them for more than 100 ms.
const sortStep = 4096

const (
	// filteredPerSorted is roughly how many keys can be tested against a range in the time
	// that it takes to sort one.
	filteredPerSorted = 128
	// Filtering is not worthwhile for a range with more than 1/filteredPart of the unsorted keys.
	filteredPart = 16
)

// prefersFiltering reports whether a scan should filter all entries for the keys in [lo,
// hi) instead of using the order. Sorting a full table takes tens of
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

// sortSome adds up to sortStep entries to the order. If none is left, it returns the entry numbers of all keys in two
// sorted lists, and true.
func (t *Table) sortSome() (settled, recent []int32, isComplete bool) {
	o := &t.order
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.sortedCount == t.entries.len {
		return o.settled, o.recent, true
	}
	last := min(o.sortedCount+sortStep, t.entries.len)
	var added []Ref
	for n := int32(o.sortedCount) + 1; int(n) <= last; n++ {
		if !t.entry(n).isSuperseded {
			added = append(added, Ref{entry: n})
		}
	}
	o.sortedCount = last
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
	if last < t.entries.len {
		return nil, nil, false
	}
	o.filterCost = 0
	return o.settled, o.recent, true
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
	gap := len(a)/max(len(b), 1) + 1
	for _, n := range b {
		i := t.searchNear(a, t.numberedKey(n), gap)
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

// searchNear is like search, but compares fewer keys if the result is about gap.
func (t *Table) searchNear(numbers []int32, key []byte, gap int) int {
	start := 0
	for start+gap < len(numbers) && string(t.numberedKey(numbers[start+gap-1])) < string(key) {
		start += gap
		gap *= 2
	}
	return start + t.search(numbers[start:min(start+gap, len(numbers))], key)
}

// firstItemsMax is the number of items for which a window allocates at first. Each seek of an iterator reads a window.
const firstItemsMax = 16

// window returns the first items in [lo, hi) as of a commit, and looks at no more than keysMax keys. If there may be
// more items, the result end is the key to continue from. Otherwise it is nil. The result isReady is that of Scan.
func (t *Table) window(lo, hi []byte, commit uint64, keysMax int) (items []Item, end []byte, isReady bool) {
	if t == nil || t.keyCount == 0 {
		return nil, nil, true
	}
	settled, recent, isComplete := t.sortSome()
	if !isComplete {
		return nil, nil, false
	}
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
			return items, key, true
		}
		if e := t.versionAt(number, commit); e != nil {
			if items == nil {
				items = make([]Item, 0, min(1+keysMax, firstItemsMax))
			}
			items = append(items, Item{Key: key, Value: t.Value(e), Deleted: e.deleted})
		}
	}
	return items, nil, true
}

// Scan returns the first items in [lo, hi) as of a commit. It looks at no more than keysMax keys, unless filtering is
// cheaper, in which case it returns all items. If there may be more items, the result end is the key to continue from.
// Otherwise it is nil. t may be nil.
//
// If isReady is false, Scan has only sorted a part of the table. The caller should let commits run, and call it again.
func (t *Table) Scan(lo, hi []byte, commit uint64, keysMax int) (items []Item, end []byte, isReady bool) {
	if t != nil && t.prefersFiltering(lo, hi) {
		return t.Collect(lo, hi, commit), nil, true
	}
	return t.window(lo, hi, commit, keysMax)
}

// ScanBackward is like Scan, but returns the last items in [lo, hi). They are still in ascending order. If there may be
// more items, the result start is the value of hi with which to continue. Otherwise it is nil.
func (t *Table) ScanBackward(lo, hi []byte, commit uint64, keysMax int) (items []Item, start []byte, isReady bool) {
	if t == nil || t.keyCount == 0 {
		return nil, nil, true
	}
	if t.prefersFiltering(lo, hi) {
		return t.Collect(lo, hi, commit), nil, true
	}
	settled, recent, isComplete := t.sortSome()
	if !isComplete {
		return nil, nil, false
	}
	// One further key shows whether the range goes on.
	last := t.mergeOrders(t.lastIn(settled, lo, hi, keysMax+1), t.lastIn(recent, lo, hi, keysMax+1))
	if len(last) > keysMax {
		start = t.numberedKey(last[len(last)-keysMax])
		lo = start
	}
	items, _, _ = t.window(lo, hi, commit, keysMax)
	return items, start, true
}

// lastIn returns the last entries of a sorted list whose keys are in [lo, hi), and at most count of them.
func (t *Table) lastIn(numbers []int32, lo, hi []byte, count int) []int32 {
	if hi != nil {
		numbers = numbers[:t.search(numbers, hi)]
	}
	numbers = numbers[max(len(numbers)-count, 0):]
	return numbers[t.search(numbers, lo):]
}

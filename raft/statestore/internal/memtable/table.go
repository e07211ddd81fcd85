package memtable

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"hash/maphash"
	"iter"
	"math"
	"slices"
	"sync/atomic"
)

// Table is a hash table of writes. It holds the changes of a batch, or the
// commits of a replica that are not in Pebble yet. Keys are without the replica's
// prefix; the empty key is the applied record.
//
// A write replaces the previous value of its key. If a view may still need that
// value, the table keeps both versions. Entries contain no pointers, so the
// garbage collector does not scan them.
type Table struct {
	entries list[Entry]
	// keyHeads holds the first eight bytes of each entry's key, for range searches.
	keyHeads list[uint64]
	// index finds the newest version of each key.
	index index
	// arena holds the keys and values.
	arena arena
	// keyCount is the number of distinct keys.
	keyCount int
	// Bulk is true if the table has changes of a bulk batch.
	Bulk bool
	// order holds the entries sorted by key, for scans.
	order order
	// views counts the open views that use the table.
	views atomic.Int32
}

// Entry is one version of a key. Entries are numbered from 1; 0 means none.
type Entry struct {
	// Commit is the number of the commit that wrote this version.
	Commit uint64
	hash   uint32
	// older is the entry with the previous version of the key.
	older int32
	// key and value are addresses in the arena.
	key      uint32
	keyLen   uint32
	value    uint32
	valueLen uint32
	valueCap uint32
	deleted  bool
	// isSuperseded is true if a newer version exists. Such an entry is not in the index.
	isSuperseded bool
}

// IsDeleted reports whether this version deletes its key.
func (e *Entry) IsDeleted() bool { return e.deleted }

// IsSuperseded reports whether a newer version exists.
func (e *Entry) IsSuperseded() bool { return e.isSuperseded }

// Bytes returns the size of the key and the value.
func (e *Entry) Bytes() int { return int(e.keyLen + e.valueLen) }

// entryBytes is the size of an entry, including its element of keyHeads and one index
// slot.
const entryBytes = 56

// hashSeed is random for each process, so that clients cannot choose keys that
// collide.
var hashSeed = maphash.MakeSeed()

// Hash returns the hash of a key, which the methods of a table expect together with the key.
func Hash(key []byte) uint32 { return uint32(maphash.Bytes(hashSeed, key)) }

// wordAt returns eight bytes of a key, starting at the offset depth, as a number that sorts as those bytes do. Missing
// bytes count as zeros.
func wordAt(key []byte, depth int) uint64 {
	if len(key) >= depth+8 {
		return binary.BigEndian.Uint64(key[depth:])
	}
	var padded [8]byte
	copy(padded[:], key[min(depth, len(key)):])
	return binary.BigEndian.Uint64(padded[:])
}

// Bytes returns the size of the table's memory that is in use.
func (t *Table) Bytes() int { return t.arena.used + t.entries.len*entryBytes }

// DataBytes returns the part of Bytes that holds keys and values.
func (t *Table) DataBytes() int { return t.arena.used }

// Len returns the number of distinct keys, including deleted ones.
func (t *Table) Len() int { return t.keyCount }

// Pin adds delta to the number of open views. Spares does not reuse a table that has any.
func (t *Table) Pin(delta int32) { t.views.Add(delta) }

// Capacity returns the size of the table's memory, used or not.
func (t *Table) Capacity() int {
	return t.arena.capacity() + t.entries.capacity()*(entryBytes-indexSlotBytes) + t.index.capacity()*indexSlotBytes
}

// entry returns entry number n. The pointer may become invalid when another entry is added.
func (t *Table) entry(n int32) *Entry { return t.entries.at(int(n) - 1) }

// Key returns the key of an entry. It points into the table.
func (t *Table) Key(e *Entry) []byte { return t.arena.bytes(e.key, e.keyLen) }

// Value returns the value of an entry. It points into the table.
func (t *Table) Value(e *Entry) []byte { return t.arena.bytes(e.value, e.valueLen) }

// find returns the number of the newest version of key, or 0 if there is none.
func (t *Table) find(hash uint32, key []byte) int32 {
	n, position := t.index.next(hash, hash)
	for n != 0 && string(t.Key(t.entry(n))) != string(key) {
		n, position = t.index.next(hash, position)
	}
	return n
}

// Has reports whether the table has any version of a key.
func (t *Table) Has(hash uint32, key []byte) bool { return t.find(hash, key) != 0 }

// Newest returns the newest version of a key, or nil. The pointer may become invalid when another entry is added.
func (t *Table) Newest(hash uint32, key []byte) *Entry {
	if n := t.find(hash, key); n != 0 {
		return t.entry(n)
	}
	return nil
}

// versionAt returns the version of a key that was the newest at the given commit, or nil if there was none.
// n is the entry number of the key's newest version.
func (t *Table) versionAt(n int32, commit uint64) *Entry {
	for n != 0 {
		e := t.entry(n)
		if e.Commit <= commit {
			return e
		}
		n = e.older
	}
	return nil
}

// Get returns a copy of the value at a commit. The result found is false if the table has no information about the key.
// If found is true, exists says whether the key has a value or was deleted.
func (t *Table) Get(hash uint32, key, buf []byte, commit uint64) (value []byte, exists, found bool) {
	e := t.versionAt(t.find(hash, key), commit)
	switch {
	case e == nil:
		return nil, false, false
	case e.deleted:
		return nil, false, true
	}
	return CopyInto(buf, t.Value(e)), true, true
}

// CopyInto returns a copy that is not nil. It uses the memory of buf if that is large enough.
func CopyInto(buf, value []byte) []byte {
	if buf == nil || cap(buf) < len(value) {
		buf = make([]byte, 0, len(value))
	}
	return append(buf[:0], value...)
}

// Set sets a key to head followed by tail. viewedCommit is the last commit that a view
// may look at.
func (t *Table) Set(hash uint32, key, head, tail []byte, commit, viewedCommit uint64) {
	e := t.newVersion(hash, key, commit, viewedCommit)
	e.deleted = false
	n := uint32(len(head) + len(tail))
	if e.valueCap < n {
		capacity := n
		if e.valueCap > 0 {
			capacity += n / 4 // A value that has grown is likely to grow again.
		}
		e.value = t.arena.allocate(int(capacity))
		e.valueCap = capacity
	}
	e.valueLen = n
	value := t.Value(e)
	copy(value[copy(value, head):], tail)
}

// Remove records that a key is deleted.
func (t *Table) Remove(hash uint32, key []byte, commit, viewedCommit uint64) {
	e := t.newVersion(hash, key, commit, viewedCommit)
	e.deleted = true
	e.valueLen = 0
}

// Add writes all changes of a batch as one commit. The batch must have only one version of each key.
func (t *Table) Add(batch *Table, commit, viewedCommit uint64) {
	t.Bulk = t.Bulk || batch.Bulk
	var hashes [FetchedAtOnce]uint32
	for entries := range batch.Chunks() {
		t.Fetch(AppendHashes(hashes[:0], entries))
		for i := range entries {
			e := &entries[i]
			if key := batch.Key(e); e.deleted {
				t.Remove(e.hash, key, commit, viewedCommit)
			} else {
				t.Set(e.hash, key, batch.Value(e), nil, commit, viewedCommit)
			}
		}
	}
}

// newVersion returns the entry for a new version of the key. If a view may look at
// the current version, that one is kept as an older version.
func (t *Table) newVersion(hash uint32, key []byte, commit, viewedCommit uint64) *Entry {
	n := t.find(hash, key)
	if n == 0 {
		n = t.insert(hash, key)
	} else if older := *t.entry(n); older.Commit <= viewedCommit {
		older.isSuperseded = true
		t.entries.add(older)
		t.keyHeads.add(*t.keyHeads.at(int(n) - 1))
		e := t.entry(n)
		e.older = int32(t.entries.len)
		e.valueCap = 0
	}
	e := t.entry(n)
	e.Commit = commit
	return e
}

func (t *Table) insert(hash uint32, key []byte) int32 {
	e := Entry{hash: hash, key: t.arena.allocate(len(key)), keyLen: uint32(len(key))}
	copy(t.Key(&e), key)
	t.keyHeads.add(wordAt(key, 0))
	t.entries.add(e)
	t.keyCount++
	n := int32(t.entries.len)
	t.index.add(indexSlot{hash, n})
	return n
}

// Collect returns the items in [lo, hi) at a commit, sorted. If hi is nil there
// is no upper bound.
func (t *Table) Collect(lo, hi []byte, commit uint64) []Item {
	if t == nil || t.keyCount == 0 {
		return nil
	}
	refs := t.SortedRefs(nil, lo, hi)
	items := make([]Item, 0, len(refs))
	for _, r := range refs {
		if e := t.versionAt(r.entry, commit); e != nil {
			items = append(items, Item{Key: t.Key(e), Value: t.Value(e), Deleted: e.deleted})
		}
	}
	return items
}

// Ref refers to an entry of a table. Lists of refs are used for sorting.
type Ref struct {
	// word is the eight bytes of the key by which the refs are currently sorted.
	word  uint64
	entry int32
}

// SortedRefs returns a ref for the newest version of each key in [lo, hi), sorted. It may use the memory of buf. If hi is
// nil there is no upper bound.
func (t *Table) SortedRefs(buf []Ref, lo, hi []byte) []Ref {
	refs := t.refs(buf[:0], lo, hi)
	t.sort(refs, 0 /* depth */)
	return refs
}

// refs appends a ref for the newest version of each key in [lo, hi) to the given slice. They are not sorted.
func (t *Table) refs(refs []Ref, lo, hi []byte) []Ref {
	for n := range t.candidates(lo, hi) {
		e := t.entry(n)
		if e.isSuperseded {
			continue
		}
		if key := t.Key(e); string(key) >= string(lo) && (hi == nil || string(key) < string(hi)) {
			refs = append(refs, Ref{entry: n})
		}
	}
	return refs
}

// candidates yields the numbers of the entries that may be in [lo, hi), judged by the first bytes of their keys.
func (t *Table) candidates(lo, hi []byte) iter.Seq[int32] {
	return func(yield func(int32) bool) {
		headMin, headMax := wordAt(lo, 0), uint64(math.MaxUint64)
		if hi != nil {
			headMax = wordAt(hi, 0)
		}
		n := int32(0)
		for _, heads := range t.keyHeads.pieces {
			for _, head := range heads { // Sequential reads are fast.
				n++
				if head >= headMin && head <= headMax && !yield(n) {
					return
				}
			}
		}
	}
}

// Entry returns the entry to which r refers.
func (t *Table) Entry(r Ref) *Entry { return t.entry(r.entry) }

// RefKey returns the key to which r refers.
func (t *Table) RefKey(r Ref) []byte { return t.Key(t.entry(r.entry)) }

// wholeKeySortMax is the largest number of keys that sort orders by comparing whole keys.
const wholeKeySortMax = 8

// sort sorts refs whose keys share their first depth bytes. Comparing two keys
// means waiting for memory twice. So sort reads eight bytes of each key, after
// the part that all keys share, and sorts by these. Then it sorts the groups of
// keys that also share those bytes.
func (t *Table) sort(refs []Ref, depth int) {
	sharedBytes, shortestLen := t.commonPrefix(refs, depth)
	// Compare whole keys if there are few, or if one is shorter than depth. Its padding would look equal
	// to a key that continues with zeros.
	if len(refs) <= wholeKeySortMax || shortestLen < depth {
		slices.SortFunc(refs, func(a, b Ref) int { return bytes.Compare(t.RefKey(a), t.RefKey(b)) })
		return
	}
	for i := range refs {
		refs[i].word = wordAt(t.RefKey(refs[i]), sharedBytes)
	}
	slices.SortFunc(refs, func(a, b Ref) int { return cmp.Compare(a.word, b.word) })
	for groupStart, i := 0, 1; i <= len(refs); i++ {
		if i == len(refs) || refs[i].word != refs[groupStart].word {
			if i-groupStart > 1 {
				t.sort(refs[groupStart:i], sharedBytes+8)
			}
			groupStart = i
		}
	}
}

// commonPrefix returns the length of the longest common prefix of the keys, and the length of the shortest key. It
// assumes that their first depth bytes are equal.
func (t *Table) commonPrefix(refs []Ref, depth int) (sharedBytes, shortestLen int) {
	if len(refs) == 0 {
		return depth, depth
	}
	first := t.RefKey(refs[0])
	sharedBytes = len(first)
	shortestLen = len(first)
	for e := range t.prefetchedEntries(refs, fetchKeys) {
		key := t.Key(e)
		shortestLen = min(shortestLen, len(key))
		sharedBytes = min(sharedBytes, len(key))
		for i := depth; i < sharedBytes; i++ {
			if key[i] != first[i] {
				sharedBytes = i
			}
		}
	}
	return sharedBytes, shortestLen
}

// Reset empties the table and keeps the memory that was in use.
func (t *Table) Reset() {
	t.entries.reset()
	t.keyHeads.reset()
	t.index.reset()
	t.arena.reset()
	t.keyCount = 0
	t.Bulk = false
	t.order.settled = nil
	t.order.recent = nil
	t.order.sortedCount = 0
	t.order.filterCost = 0
}

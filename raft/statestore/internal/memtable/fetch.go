package memtable

import "iter"

// A lookup in a large table suffers three consecutive cache misses: for the slot, the entry
// and the key. The CPU overlaps independent loads, so taking each step for many keys at
// once costs little more than for one key. The real lookups then find everything in the
// CPU's caches. Nothing in this file affects results.

const (
	// FetchedAtOnce is the number of keys that are prefetched together.
	FetchedAtOnce  = 64
	cacheLineBytes = 64
)

// fetchDepth is how many bytes of each value are loaded, besides the key.
type fetchDepth uint32

const (
	fetchKeys   fetchDepth = 0
	fetchValues fetchDepth = 512 // The CPU prefetches further bytes by itself.
)

// Fetch loads the entries with the given hashes. It returns the hashes that have no entry,
// reusing the slice. t may be nil.
func (t *Table) Fetch(hashes []uint32) (missing []uint32) {
	if t == nil || t.keyCount == 0 {
		return hashes
	}
	missing = hashes[:0]
	var buf [FetchedAtOnce]Ref
	for i := 0; i < len(hashes); i += FetchedAtOnce { // slices.Chunk would make the caller's hashes escape to the heap.
		chunk := hashes[i:min(len(hashes), i+FetchedAtOnce)]
		t.index.load(chunk)
		refs := buf[:0]
		for _, hash := range chunk {
			if n, _ := t.index.next(hash, hash); n != 0 {
				refs = append(refs, Ref{entry: n})
			} else {
				missing = append(missing, hash)
			}
		}
		t.load(refs, fetchValues)
	}
	return missing
}

// prefetchedEntries yields the entries of refs, and prefetches them in groups.
func (t *Table) prefetchedEntries(refs []Ref, depth fetchDepth) iter.Seq[*Entry] {
	return func(yield func(*Entry) bool) {
		for i, r := range refs {
			if i%FetchedAtOnce == 0 {
				t.load(refs[i:min(len(refs), i+FetchedAtOnce)], depth)
			}
			if !yield(t.entry(r.entry)) {
				return
			}
		}
	}
}

// Entries yields the entries of refs, and prefetches them with their values.
func (t *Table) Entries(refs []Ref) iter.Seq[*Entry] { return t.prefetchedEntries(refs, fetchValues) }

// Chunks yields all entries in groups of FetchedAtOnce.
func (t *Table) Chunks() iter.Seq[[]Entry] {
	return func(yield func([]Entry) bool) {
		for i := 0; i < t.entries.len; i += FetchedAtOnce {
			rest := t.entries.pieces[i/pieceLen][i%pieceLen:]
			if !yield(rest[:min(len(rest), FetchedAtOnce)]) {
				return
			}
		}
	}
}

// AppendHashes appends the hashes of the entries' keys.
func AppendHashes(hashes []uint32, entries []Entry) []uint32 {
	for i := range entries {
		hashes = append(hashes, entries[i].hash)
	}
	return hashes
}

// load reads the first slot of each hash, to bring it into the CPU's cache. Here and below, the returned sum and the
// directive noinline keep the compiler from removing the reads.
//
//go:noinline
func (x *index) load(hashes []uint32) (sum uint32) {
	for _, hash := range hashes {
		if p := x.partOf(hash); p.keys > 0 {
			sum += p.slotAt(hash).hash
		}
	}
	return sum
}

// load reads entries, and then their keys and the beginning of their values.
//
//go:noinline
func (t *Table) load(refs []Ref, depth fetchDepth) (sum uint32) {
	for _, r := range refs {
		e := t.entry(r.entry)
		sum += uint32(e.Commit) + e.valueLen // An entry may span two cache lines.
	}
	for _, r := range refs {
		if key := t.RefKey(r); len(key) > 0 {
			sum += uint32(key[0] + key[len(key)-1])
		}
	}
	for i := 0; i < len(refs) && depth > 0; i++ {
		value := t.Value(t.entry(refs[i].entry))
		for offset := min(len(value), int(depth)) - 1; offset >= 0; offset -= cacheLineBytes {
			sum += uint32(value[offset])
		}
	}
	return sum
}

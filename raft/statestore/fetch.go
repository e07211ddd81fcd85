package statestore

import "iter"

// A lookup in a large table suffers three consecutive cache misses: for the slot, the entry
// and the key. The CPU overlaps independent loads, so taking each step for many keys at
// once costs little more than for one key. The real lookups then find everything in the
// CPU's caches. Nothing in this file affects results.

const (
	// fetchedAtOnce is the number of keys that are prefetched together.
	fetchedAtOnce  = 64
	cacheLineBytes = 64
)

// fetchDepth is how many bytes of each value are loaded, besides the key.
type fetchDepth uint32

const (
	fetchKeys   fetchDepth = 0
	fetchValues fetchDepth = 512 // The CPU prefetches further bytes by itself.
)

// Prefetcher takes keys that will be read soon. If they are in memory, it loads them into the CPU's caches
// together, which makes the reads cheaper. While Replica.WaitsForDisk is true, it also reads the keys that
// are not in memory from the disk, concurrently. It is not safe for concurrent use.
type Prefetcher struct {
	replica *Replica
	// hashes holds the hashes of the keys added since the last Flush. It is nil until a second key is added: loading
	// one key overlaps with nothing, and most requests have only one. Meanwhile firstHash holds its hash.
	hashes       []uint32
	firstHash    uint32
	hasFirstHash bool
	// diskBytes is how many more bytes may be read ahead from the disk.
	diskBytes int
	// keys are the keys since the last Flush, with the prefix. They are kept only while diskBytes is positive.
	keys [][]byte
}

// NewPrefetcher returns a Prefetcher for the replica's keys.
func (r *Replica) NewPrefetcher() Prefetcher {
	if r.WaitsForDisk() {
		return Prefetcher{replica: r, diskBytes: lookAheadBytesMax}
	}
	return Prefetcher{replica: r}
}

// Add names a key that will be read soon. The key is loaded no later than the next Flush. Add does not retain
// the slice.
func (p *Prefetcher) Add(key []byte) {
	if p.diskBytes > 0 {
		p.keys = append(p.keys, p.replica.key(key))
	}
	if !p.hasFirstHash {
		p.firstHash = hashKey(key)
		p.hasFirstHash = true
		return
	}
	if p.hashes == nil {
		p.hashes = append(make([]uint32, 0, 2*fetchedAtOnce), p.firstHash)
	}
	p.hashes = append(p.hashes, hashKey(key))
	if len(p.hashes) == cap(p.hashes) {
		p.Flush()
	}
}

// Flush loads what Add has collected.
func (p *Prefetcher) Flush() {
	if len(p.keys) > 0 {
		p.diskBytes -= p.replica.engine.lookAhead(p.replica, p.keys, p.diskBytes)
		p.keys = p.keys[:0]
	}
	if len(p.hashes) > 0 {
		p.replica.engine.prefetch(p.replica.prefix, p.hashes)
		p.hashes = p.hashes[:0]
	}
}

func (e *pebbleEngine) prefetch(prefix []byte, hashes []uint32) {
	e.buffers.forKey(prefix).fetch(hashes)
}

// fetch loads the keys with the given hashes. Like a read, it tries the current table, then the older one,
// then the hot table. It modifies the slice.
func (b *buffer) fetch(hashes []uint32) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	b.owner.hot.fetch(b.stored.dataVersion, b.older.fetch(b.table.fetch(hashes)))
}

// fetch loads the entries of a replica's keys, given by their hashes. It skips parts that have only one of the keys,
// because a single load overlaps with nothing.
func (h *hotTable) fetch(version dataVersion, hashes []uint32) {
	var buf [fetchedAtOnce]uint32
	for i := range h.parts {
		p, partHashes := &h.parts[i], buf[:0]
		for _, hash := range hashes {
			hash = version.hash(hash)
			if h.partOf(hash) == p {
				partHashes = append(partHashes, hash)
			}
		}
		if len(partHashes) > 1 {
			p.mu.Lock()
			p.old.fetch(p.young.fetch(partHashes))
			p.mu.Unlock()
		}
	}
}

// fetch loads the entries with the given hashes. It returns the hashes that have no entry,
// reusing the slice. t may be nil.
func (t *table) fetch(hashes []uint32) (missing []uint32) {
	if t == nil || t.keyCount == 0 {
		return hashes
	}
	missing = hashes[:0]
	var buf [fetchedAtOnce]ref
	for i := 0; i < len(hashes); i += fetchedAtOnce { // slices.Chunk would make the caller's hashes escape to the heap.
		chunk := hashes[i:min(len(hashes), i+fetchedAtOnce)]
		t.index.load(chunk)
		refs := buf[:0]
		for _, hash := range chunk {
			if n, _ := t.index.next(hash, hash); n != 0 {
				refs = append(refs, ref{entry: n})
			} else {
				missing = append(missing, hash)
			}
		}
		t.load(refs, fetchValues)
	}
	return missing
}

// prefetchedEntries yields the entries of refs, and prefetches them in groups.
func (t *table) prefetchedEntries(refs []ref, depth fetchDepth) iter.Seq[*tableEntry] {
	return func(yield func(*tableEntry) bool) {
		for i, r := range refs {
			if i%fetchedAtOnce == 0 {
				t.load(refs[i:min(len(refs), i+fetchedAtOnce)], depth)
			}
			if !yield(t.entry(r.entry)) {
				return
			}
		}
	}
}

// chunks yields all entries in groups of fetchedAtOnce.
func (t *table) chunks() iter.Seq[[]tableEntry] {
	return func(yield func([]tableEntry) bool) {
		for i := 0; i < t.entries.len; i += fetchedAtOnce {
			rest := t.entries.pieces[i/pieceLen][i%pieceLen:]
			if !yield(rest[:min(len(rest), fetchedAtOnce)]) {
				return
			}
		}
	}
}

func appendHashes(hashes []uint32, entries []tableEntry) []uint32 {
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
func (t *table) load(refs []ref, depth fetchDepth) (sum uint32) {
	for _, r := range refs {
		e := t.entry(r.entry)
		sum += uint32(e.commit) + e.valueLen // An entry may span two cache lines.
	}
	for _, r := range refs {
		if key := t.refKey(r); len(key) > 0 {
			sum += uint32(key[0] + key[len(key)-1])
		}
	}
	for i := 0; i < len(refs) && depth > 0; i++ {
		value := t.valueOf(t.entry(refs[i].entry))
		for offset := min(len(value), int(depth)) - 1; offset >= 0; offset -= cacheLineBytes {
			sum += uint32(value[offset])
		}
	}
	return sum
}

package statestore

import "iter"

// A search in a large table waits for memory three times, one after the other: for the slot, the entry and the key. The
// CPU overlaps loads that do not depend on each other. So taking each step for many keys at once hardly takes longer
// than for one, and the real searches then find everything in the CPU's caches. Nothing here affects a result.

const (
	fetchedAtOnce  = 64 // keys
	cacheLineBytes = 64
)

// fetchDepth is how many bytes of each value are loaded, besides the key.
type fetchDepth uint32

const (
	fetchKeys   fetchDepth = 0
	fetchValues fetchDepth = 512 // the CPU reads further ahead by itself
)

// Prefetcher announces keys that will be read soon. That makes many reads of keys that are in memory cheaper. While
// Replica.WaitsForDisk is true, it reads the other keys from the disk side by side. It is not safe for concurrent use.
type Prefetcher struct {
	replica *Replica
	hashes  []uint32 // of the keys since the last Flush
	// diskBytes is how much may still be read ahead from the disk.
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

// Add announces a key, with the next Flush at the latest. It does not keep the key.
func (p *Prefetcher) Add(key []byte) {
	if p.diskBytes > 0 {
		p.keys = append(p.keys, p.replica.key(key))
	}
	if p.hashes == nil {
		p.hashes = make([]uint32, 0, 2*fetchedAtOnce)
	}
	if p.hashes = append(p.hashes, hashKey(key)); len(p.hashes) == cap(p.hashes) {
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

func (e *pebbleEngine) prefetch(prefix []byte, hashes []uint32) { e.buffers.of(prefix).fetch(hashes) }

// fetch looks for keys in the same order as a read. It changes hashes.
func (b *buffer) fetch(hashes []uint32) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	b.set.hot.fetch(b.stored.edition, b.older.fetch(b.table.fetch(hashes)))
}

// fetch loads the entries of a replica's keys, given by their hashes.
func (h *hotTable) fetch(e edition, hashes []uint32) {
	var room [fetchedAtOnce]uint32
	for i := range h.parts {
		p, own := &h.parts[i], room[:0]
		for _, hash := range hashes {
			if hash = e.hash(hash); h.partOf(hash) == p {
				own = append(own, hash)
			}
		}
		if len(own) > 1 {
			p.mu.Lock()
			p.old.fetch(p.young.fetch(own))
			p.mu.Unlock()
		}
	}
}

// fetch loads the entries with some hashes. It returns the hashes that have none, in the same memory. t may be nil.
func (t *table) fetch(hashes []uint32) (missing []uint32) {
	if t == nil || t.keys == 0 {
		return hashes
	}
	missing = hashes[:0]
	var room [fetchedAtOnce]ref
	for i := 0; i < len(hashes); i += fetchedAtOnce { // slices.Chunk would move the caller's hashes to the heap
		some := hashes[i:min(len(hashes), i+fetchedAtOnce)]
		t.index.load(some)
		found := room[:0]
		for _, hash := range some {
			if n, _ := t.index.next(hash, hash); n != 0 {
				found = append(found, ref{entry: n})
			} else {
				missing = append(missing, hash)
			}
		}
		t.load(found, fetchValues)
	}
	return missing
}

// fetched returns the entries of refs, and loads them ahead.
func (t *table) fetched(refs []ref, depth fetchDepth) iter.Seq[*tableEntry] {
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

// chunks returns all entries, as many at a time as are fetched together.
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

// load reads the first slot of each hash. Here and below, the sum and noinline keep the compiler from removing the reads.
//
//go:noinline
func (x *index) load(hashes []uint32) (sum uint32) {
	for _, hash := range hashes {
		if p := x.partOf(hash); p.keys > 0 {
			sum += p.at(hash).hash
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
		sum += uint32(e.commit) + e.valueLen // it may span two lines of the cache
	}
	for _, r := range refs {
		if key := t.refKey(r); len(key) > 0 {
			sum += uint32(key[0] + key[len(key)-1])
		}
	}
	for i := 0; i < len(refs) && depth > 0; i++ {
		value := t.valueOf(t.entry(refs[i].entry))
		for at := min(len(value), int(depth)) - 1; at >= 0; at -= cacheLineBytes {
			sum += uint32(value[at])
		}
	}
	return sum
}

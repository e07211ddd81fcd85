package statestore

import "github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"

// Nothing in this file affects results. Package memtable explains why keys are loaded together.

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

// NewPrefetcher returns a Prefetcher for the keys of the view's replica. It loads their latest values, so it helps only
// if the view is recent.
func (v *View) NewPrefetcher() Prefetcher { return v.replica.NewPrefetcher() }

// Add names a key that will be read soon. The key is loaded no later than the next Flush. Add does not retain
// the slice.
func (p *Prefetcher) Add(key []byte) {
	if p.diskBytes > 0 {
		p.keys = append(p.keys, p.replica.key(key))
	}
	if !p.hasFirstHash {
		p.firstHash = memtable.Hash(key)
		p.hasFirstHash = true
		return
	}
	if p.hashes == nil {
		p.hashes = append(make([]uint32, 0, 2*memtable.FetchedAtOnce), p.firstHash)
	}
	p.hashes = append(p.hashes, memtable.Hash(key))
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

// fetch loads the keys with the given hashes. Like a read, it tries the current memtable, then the older one,
// then the hot table. It modifies the slice.
func (b *buffer) fetch(hashes []uint32) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	b.owner.hot.fetch(b.stored.dataVersion, b.older.Fetch(b.memtable.Fetch(hashes)))
}

// fetch loads the entries of a replica's keys, given by their hashes. It skips parts that have only one of the keys,
// because a single load overlaps with nothing.
func (h *hotTable) fetch(version dataVersion, hashes []uint32) {
	var buf [memtable.FetchedAtOnce]uint32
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
			p.old.Fetch(p.young.Fetch(partHashes))
			p.mu.Unlock()
		}
	}
}

package statestore

import (
	"slices"
	"sync"
	"sync/atomic"
)

// While reads wait for the disk, a Prefetcher looks up its keys concurrently. That leaves
// them in the hot table or the block cache, where the real reads find them. Nothing in this
// file affects results.

const (
	// lookAheadWidth is how many keys of one Prefetcher are looked up at the same time.
	lookAheadWidth = 32
	// lookAheadBytesMax is the total size of values after which a Prefetcher stops. Its
	// caller may never reach further values, and the caches might not keep them.
	lookAheadBytesMax = 4 << 20
	// lookAheadCacheBytes is how much block cache the store needs for each goroutine that
	// looks ahead. One goroutine may hold three copies of a 1 MiB value.
	lookAheadCacheBytes = 4 << 20
)

// WaitsForDisk reports whether many of the latest reads of the whole store have waited for the disk. It then pays to
// read concurrently, and to give all keys to a Prefetcher.
func (r *Replica) WaitsForDisk() bool { return r.engine.waitsForDisk() }

func (e *pebbleEngine) waitsForDisk() bool { return e.readFS.Slow() }

func (e *pebbleEngine) lookAhead(r *Replica, keys [][]byte, bytesMax int) (bytes int) {
	keys = slices.DeleteFunc(keys, e.buffers.forKey(r.prefix).isCached)
	if len(keys) < 2 {
		return 0
	}
	var keysTaken, bytesRead atomic.Int64
	lookUp := func() {
		reader, err := e.newReader(r.prefix, r.end)
		if err != nil {
			return
		}
		defer reader.close() // The real reads will meet the same errors.
		var value []byte
		for n := keysTaken.Add(1); n <= int64(len(keys)) && bytesRead.Load() < int64(bytesMax); n = keysTaken.Add(1) {
			value, _, _ = reader.get(keys[n-1], value[:0])
			bytesRead.Add(int64(len(value)))
		}
	}
	var workers sync.WaitGroup
	for range min(len(keys), lookAheadWidth) - 1 {
		select {
		case e.lookingAhead <- struct{}{}:
			workers.Go(func() {
				lookUp()
				<-e.lookingAhead
			})
		default:
		}
	}
	lookUp()
	workers.Wait()
	return int(bytesRead.Load())
}

// isCached reports whether a key, which has the replica's prefix, can be read without
// Pebble.
func (b *buffer) isCached(key []byte) bool {
	key = key[prefixBytes:]
	b.mu.RLock()
	defer b.mu.RUnlock()
	for _, t := range [...]*table{b.table, b.older} {
		if t != nil && t.find(hashKey(key), key) != 0 {
			return true
		}
	}
	return b.owner.hot.has(b.stored.dataVersion, key)
}

package statestore

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"
)

// A Prefetcher is given keys that will be read soon. While reads wait for the disk, it looks them up concurrently. That
// leaves them in the store's key cache (the hot table) or the block cache, where the real reads find them. Nothing in this
// file affects results.

const (
	// lookAheadWidth is how many keys of one Prefetcher are looked up at the same time.
	lookAheadWidth = 32
	// lookAheadBytesMax is the total size of values after which a Prefetcher stops. Reading more could be a waste:
	// the caller may stop early, and the caches may evict the values before they are used.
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
	l := &lookups{engine: e, replica: r, keys: keys, bytesMax: int64(bytesMax)}
	// Other Prefetchers may hold all workers at first. So the caller asks for more workers before each of its keys.
	l.run(l.startWorkers)
	l.workers.Wait()
	return int(l.bytesRead.Load())
}

// lookups shares the keys of one call of lookAhead between the caller and the workers that it starts.
type lookups struct {
	engine   *pebbleEngine
	replica  *Replica
	keys     [][]byte
	bytesMax int64

	keysTaken atomic.Int64
	bytesRead atomic.Int64

	workers sync.WaitGroup
	// workersStarted is used only by the caller of lookAhead.
	workersStarted int
}

// run looks up keys until none is left, or until bytesMax have been read. It ignores errors, because the real reads
// will meet them too.
func (l *lookups) run(beforeEachKey func()) {
	reader, err := l.engine.newReader(l.replica.prefix, l.replica.end)
	if err != nil {
		return
	}
	defer reader.close()
	var value []byte
	for l.bytesRead.Load() < l.bytesMax {
		i := int(l.keysTaken.Add(1)) - 1
		if i >= len(l.keys) {
			return
		}
		beforeEachKey()
		value, _, _ = reader.get(l.keys[i], value[:0])
		l.bytesRead.Add(int64(len(value)))
	}
}

// startWorkers starts a worker for each key that is left, within the limits of lookAheadWidth and of the store's
// semaphore lookingAhead.
func (l *lookups) startWorkers() {
	keysLeft := len(l.keys) - int(l.keysTaken.Load())
	for range min(keysLeft, lookAheadWidth-1-l.workersStarted) {
		select {
		case l.engine.lookingAhead <- struct{}{}:
		default:
			return
		}
		l.workersStarted++
		l.workers.Go(func() {
			l.run(func() {})
			<-l.engine.lookingAhead
		})
	}
}

// isCached reports whether a key, which has the replica's prefix, can be read without
// Pebble.
func (b *buffer) isCached(key []byte) bool {
	key = key[prefixBytes:]
	b.mu.RLock()
	defer b.mu.RUnlock()
	for _, t := range [...]*memtable.Table{b.memtable, b.older} {
		if t != nil && t.Has(memtable.Hash(key), key) {
			return true
		}
	}
	return b.owner.hot.has(b.stored.dataVersion, key)
}

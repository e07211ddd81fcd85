package batches

import (
	"bytes"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// KeyCache caches the keys of other groups that this node's batches have read or written, so that the next batch can
// start without fetching them. Entries become stale if other clients write the same keys.
type KeyCache struct {
	// mu guards the fields below.
	mu        sync.Mutex
	youngKeys map[string]recentKey
	// oldKeys is the previous generation of entries. When youngKeys is full, it replaces oldKeys.
	oldKeys map[string]recentKey
	// youngBytes is the size of youngKeys.
	youngBytes int
	// bytesMax limits the size of all keys.
	bytesMax int
}

// Resize sets the limit for the size of all keys. It must be called before the first use.
func (x *KeyCache) Resize(bytesMax int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.bytesMax = bytesMax
}

type recentKey struct {
	keyspace.Stored
	// isStale is true if a batch that used the entry has failed.
	isStale bool
	// contendedUntil is the time in Unix milliseconds until which the key must be fetched, because other clients write
	// it. It stays set until the first put after that time.
	contendedUntil int64
}

// ContentionPauseMs is how long a key must be fetched after another client has written it.
const ContentionPauseMs = 1_000

// versionUnknown is the version of every cached key that exists. A batch compares such a key by its content; see
// Batch.CompareContents.
const versionUnknown = ^uint64(0)

// Get returns the cached state of a key. A key that has expired by now is returned as missing.
func (x *KeyCache) Get(name string, now int64) (stored keyspace.Stored, known bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	k, known := x.find(name)
	switch {
	case !known || k.isStale || k.contendedUntil != 0:
		return keyspace.Stored{}, false
	case k.Expires != 0 && k.Expires <= now:
		return keyspace.Stored{}, true
	}
	return k.Stored, true
}

// put remembers a key that a batch has fetched or written. If a stale entry turns out to have been changed by another
// client, Get withholds the key for ContentionPauseMs. Each further change prolongs that, because a failed batch takes
// several more round trips than a fetch.
func (x *KeyCache) put(name string, stored keyspace.Stored, isFetched bool, now int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	k, _ := x.find(name)
	isSuspect := k.isStale || (isFetched && k.contendedUntil != 0)
	switch {
	case isSuspect && !sameContent(k.Stored, stored):
		k.contendedUntil = now + ContentionPauseMs
	case now >= k.contendedUntil:
		k.contendedUntil = 0
	}
	// The body may share memory with a network message.
	stored.Body = bytes.Clone(stored.Body)
	x.add(name, recentKey{Stored: stored, contendedUntil: k.contendedUntil})
}

func sameContent(a, b keyspace.Stored) bool {
	return (a.Version == 0) == (b.Version == 0) && a.Kind == b.Kind && a.Expires == b.Expires && bytes.Equal(a.Body, b.Body)
}

// invalidate marks a key as stale after a batch that used it has failed. The next batch reads it again.
func (x *KeyCache) invalidate(name string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if k, known := x.find(name); known {
		k.isStale = true
		x.add(name, k)
	}
}

// RecordBatch updates the cache after a batch has ended. If the batch was not committed, all keys that it fetched are
// invalidated. The function isInOtherGroup reports whether a key belongs to another group.
func (x *KeyCache) RecordBatch(b *Batch, committed bool, isInOtherGroup func(key []byte) bool, now int64) {
	for key, stored := range b.Fetched {
		switch {
		case !committed:
			x.invalidate(key)
		// Keys with versionUnknown came from this cache, and need not be added again.
		case stored.Version != versionUnknown && isInOtherGroup([]byte(key)):
			if stored.Version != 0 {
				// Compare cached keys by content, because a group that is recovered from an earlier state reuses
				// versions.
				stored.Version = versionUnknown
			}
			x.put(key, stored, true /* isFetched */, now)
		}
	}
	for _, c := range b.changes {
		if !committed || !isInOtherGroup(c.Key) {
			continue
		}
		stored := keyspace.Stored{Version: versionUnknown, Expires: c.Expires, Kind: c.Kind, Body: c.Body}
		if c.Deleted {
			stored = keyspace.Stored{}
		}
		x.put(string(c.Key), stored, false /* isFetched */, now)
	}
}

// find looks up a key, and promotes it to the young generation.
func (x *KeyCache) find(name string) (k recentKey, known bool) {
	k, known = x.youngKeys[name]
	if known {
		return k, true
	}
	k, known = x.oldKeys[name]
	if known {
		x.add(name, k)
	}
	return k, known
}

func (x *KeyCache) add(name string, k recentKey) {
	if previous, known := x.youngKeys[name]; known {
		x.youngBytes -= previous.size(name)
	}
	x.youngBytes += k.size(name)
	if x.youngKeys == nil || x.youngBytes > x.bytesMax/2 {
		x.oldKeys = x.youngKeys
		x.youngKeys = make(map[string]recentKey)
		x.youngBytes = k.size(name)
	}
	x.youngKeys[name] = k
}

// size estimates the memory of an entry.
func (k recentKey) size(name string) int { return 128 + len(name) + len(k.Body) }

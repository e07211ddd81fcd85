package batches

import (
	"bytes"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// Recent remembers keys of other groups as the batches of this node have left them, so that the next batch can begin
// without reading them. It may be out of date, if others write the same keys.
type Recent struct {
	// BytesMax limits the size of all keys. It must be set before the first use.
	BytesMax int

	mu    sync.Mutex // guards what follows
	young map[string]recentKey
	old   map[string]recentKey // is dropped when young is full
	bytes int                  // of young
}

type recentKey struct {
	keyspace.Stored
	stale   bool  // a batch that has used it has failed
	foreign int64 // unix ms: until then others are expected to write it
}

// ForeignMs is how long a key is not remembered after another client has written it.
const ForeignMs = 1_000

// versionUnknown is the version of a key that a batch has written in another group.
const versionUnknown = ^uint64(0)

// Get returns a key as it is at a time, if that is known.
func (x *Recent) Get(name string, now int64) (stored keyspace.Stored, known bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	k, known := x.find(name)
	switch {
	case !known || k.stale || k.foreign != 0:
		return keyspace.Stored{}, false
	case k.Expires != 0 && k.Expires <= now:
		return keyspace.Stored{}, true
	}
	return k.Stored, true
}

// put remembers a key that a batch has read or written. If the batch had to read it again because it was stale, and another
// client has written it, the key is not remembered for a while.
func (x *Recent) put(name string, stored keyspace.Stored, now int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	k, _ := x.find(name)
	switch {
	case now < k.foreign:
		return
	case k.stale && !sameContent(k.Stored, stored):
		x.add(name, recentKey{foreign: now + ForeignMs})
		return
	}
	stored.Body = bytes.Clone(stored.Body) // it may share memory with a message
	x.add(name, recentKey{Stored: stored})
}

func sameContent(a, b keyspace.Stored) bool {
	return (a.Version == 0) == (b.Version == 0) && a.Kind == b.Kind && a.Expires == b.Expires && bytes.Equal(a.Body, b.Body)
}

// invalidate marks a key as stale after a batch that used it has failed. The next batch reads it again.
func (x *Recent) invalidate(name string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if k, known := x.find(name); known {
		k.stale = true
		x.add(name, k)
	}
}

// Note notes what a batch has left in other groups. If it was not committed, others have written some of its keys.
func (x *Recent) Note(b *Batch, committed bool, elsewhere func(key []byte) bool, now int64) {
	for key, stored := range b.Fetched {
		switch {
		case !committed:
			x.invalidate(key)
		case stored.Version != versionUnknown && elsewhere([]byte(key)): // the others come from there
			if stored.Version != 0 {
				stored.Version = versionUnknown // versions come again if the group is recovered from an earlier state
			}
			x.put(key, stored, now)
		}
	}
	for _, c := range b.left {
		if !committed || !elsewhere(c.Key) {
			continue
		}
		stored := keyspace.Stored{Version: versionUnknown, Expires: c.Expires, Kind: c.Kind, Body: c.Body}
		if c.Deleted {
			stored = keyspace.Stored{}
		}
		x.put(string(c.Key), stored, now)
	}
}

// find returns what is known of a key, and keeps it young.
func (x *Recent) find(name string) (k recentKey, known bool) {
	k, known = x.young[name]
	if known {
		return k, true
	}
	k, known = x.old[name]
	if known {
		x.add(name, k)
	}
	return k, known
}

func (x *Recent) add(name string, k recentKey) {
	if last, known := x.young[name]; known {
		x.bytes -= last.size(name)
	}
	x.bytes += k.size(name)
	if x.young == nil || x.bytes > x.BytesMax/2 {
		x.old, x.young, x.bytes = x.young, make(map[string]recentKey), k.size(name)
	}
	x.young[name] = k
}

// size is about the memory that a key takes.
func (k recentKey) size(name string) int { return 128 + len(name) + len(k.Body) }

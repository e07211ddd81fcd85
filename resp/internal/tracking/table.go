package tracking

import (
	"slices"
	"strings"
	"sync"
	"time"
)

// forgetAfter delays a full invalidation, so that events in many shards cause only one.
const forgetAfter = 10 * time.Millisecond

// Limits of the keys that a node tracks. At the limit it invalidates arbitrary keys to make room, as Redis does.
const (
	// trackedKeyBytes is the memory of a tracked key, excluding its name and its readers.
	trackedKeyBytes = 96
	readerBytes     = 16

	// nameBytes is the overhead of a key name in a message.
	nameBytes = 16
	// namesAtOnce limits the key names in one message.
	namesAtOnce = 1 << 10
)

// Table records which clients of this node may have cached which keys. Like Redis, it does not distinguish
// databases. It is safe for concurrent use.
type Table struct {
	bytesMax, listBytesMax int

	// mu guards the following fields.
	mu     sync.Mutex
	lastID uint64
	byID   map[uint64]*Tracker
	// readers maps a key to the IDs of the trackers that have read it. Some of them may have been removed.
	readers map[string][]uint64
	// bytes is the memory used by readers.
	bytes    int
	byPrefix map[string][]*Tracker
	// forgetTimer is non-nil while a full invalidation is scheduled.
	forgetTimer *time.Timer
	// cleared is true if the scheduled invalidation must be a null invalidation, as after FLUSHDB in Redis.
	cleared bool
}

// NewTable returns an empty table. bytesMax limits its memory. listBytesMax limits the key names that one connection gets
// in a full invalidation. Above it, the connection gets a null invalidation.
func NewTable(bytesMax, listBytesMax int) *Table {
	return &Table{
		bytesMax: bytesMax, listBytesMax: listBytesMax,
		byID: make(map[uint64]*Tracker), readers: make(map[string][]uint64), byPrefix: make(map[string][]*Tracker),
	}
}

// Set adds a client, or changes its options. Existing prefixes are kept.
func (all *Table) Set(t *Tracker, o Options) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if t.id == 0 {
		all.lastID++
		t.id = all.lastID
		all.byID[t.id] = t
	}
	for _, prefix := range o.Prefixes {
		all.byPrefix[prefix] = append(all.byPrefix[prefix], t)
	}
	o.Prefixes = append(t.Prefixes, o.Prefixes...)
	t.Options = o
}

// Remove removes a client.
func (all *Table) Remove(t *Tracker) {
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.byID, t.id)
	for _, prefix := range t.Prefixes {
		all.byPrefix[prefix] = slices.DeleteFunc(all.byPrefix[prefix], func(other *Tracker) bool { return other == t })
		if len(all.byPrefix[prefix]) == 0 {
			delete(all.byPrefix, prefix)
		}
	}
	if len(all.byID) == 0 {
		all.readers = make(map[string][]uint64)
		all.bytes = 0
	}
}

// Count returns the number of clients.
func (all *Table) Count() int {
	all.mu.Lock()
	defer all.mu.Unlock()
	return len(all.byID)
}

// Read records that a client is about to read a key.
func (all *Table) Read(t *Tracker, db int, key []byte) {
	all.mu.Lock()
	defer all.mu.Unlock()
	t.readDatabases |= 1 << db
	ids := all.readers[string(key)]
	if slices.Contains(ids, t.id) {
		return
	}
	if len(ids) >= 2*len(all.byID) {
		// Drop removed trackers, which would otherwise accumulate on a key that never changes.
		ids = slices.DeleteFunc(slices.Clone(ids), func(id uint64) bool { return all.byID[id] == nil })
	}
	all.setReaders(string(key), append(ids, t.id))
	if all.bytes <= all.bytesMax {
		return
	}
	for other, ids := range all.readers {
		all.setReaders(other, nil)
		all.invalidate(ids, other)
		if all.bytes <= all.bytesMax {
			return
		}
	}
}

// Written invalidates a key for the client that is about to write it, if that client may have cached it.
func (all *Table) Written(t *Tracker, key []byte) {
	all.mu.Lock()
	defer all.mu.Unlock()
	ids := all.readers[string(key)]
	if index := slices.Index(ids, t.id); index >= 0 {
		all.setReaders(string(key), slices.Concat(ids[:index], ids[index+1:]))
		t.invalidate(key)
	}
}

func (all *Table) setReaders(key string, ids []uint64) {
	size := func(ids []uint64) int { return min(len(ids), 1)*(trackedKeyBytes+len(key)) + len(ids)*readerBytes }
	all.bytes += size(ids) - size(all.readers[key])
	all.readers[key] = ids
	if len(ids) == 0 {
		delete(all.readers, key)
	}
}

// Changed invalidates a key for the clients that may have cached it. A client that tracks it by prefix, or has read
// only in other databases, is notified only if it is allowed to read the key.
func (all *Table) Changed(db int, key string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if ids := all.readers[key]; ids != nil {
		var remaining []uint64
		name := []byte(key)
		for _, id := range ids {
			t := all.byID[id]
			notified := t != nil && (t.readDatabases>>db&1 != 0 || t.client.Sees(db, name))
			if notified {
				t.invalidate(name)
			}
			if t != nil && (!notified || t.mayBeOvertaken()) {
				remaining = append(remaining, id)
			}
		}
		all.setReaders(key, remaining)
	}
	for prefix, trackers := range all.byPrefix {
		if strings.HasPrefix(key, prefix) {
			for _, t := range trackers {
				if t.client.Sees(db, []byte(key)) {
					t.invalidate([]byte(key))
				}
			}
		}
	}
}

func (all *Table) invalidate(ids []uint64, key string) {
	for _, id := range ids {
		if t := all.byID[id]; t != nil {
			t.invalidate([]byte(key))
		}
	}
}

// ForgetSoon schedules an invalidation of all keys for all clients within forgetAfter. cleared is true if it must
// be a null invalidation.
func (all *Table) ForgetSoon(cleared bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.forgetTimer == nil && len(all.byID) > 0 {
		all.forgetTimer = time.AfterFunc(forgetAfter, all.ForgetIfDue)
	}
	all.cleared = all.cleared || cleared && all.forgetTimer != nil
}

// ForgetIfDue immediately sends the invalidation that ForgetSoon has scheduled, if any.
func (all *Table) ForgetIfDue() {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.forgetTimer == nil {
		return
	}
	all.forgetTimer.Stop()
	// Sizes are counted per receiver, because several clients may redirect to one connection.
	names, sizes := make(map[uint64][][]byte), make(map[Client]int)
	for key, ids := range all.readers {
		name := []byte(key)
		for _, id := range ids {
			if t := all.byID[id]; t != nil {
				sizes[t.To] += len(key) + nameBytes
				if sizes[t.To] <= all.listBytesMax {
					names[id] = append(names[id], name)
				}
			}
		}
		all.setReaders(key, slices.DeleteFunc(slices.Clone(ids), func(id uint64) bool {
			return all.byID[id] == nil || !all.byID[id].mayBeOvertaken()
		}))
	}
	for id, t := range all.byID {
		if all.cleared || t.Broadcast || sizes[t.To] > all.listBytesMax {
			// Send a null invalidation. In bcast mode there is no list of keys to send.
			t.invalidate()
			continue
		}
		for chunk := range slices.Chunk(names[id], namesAtOnce) {
			t.invalidate(chunk...)
		}
	}
	all.forgetTimer = nil
	all.cleared = false
}

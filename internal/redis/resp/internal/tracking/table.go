package tracking

import (
	"slices"
	"strings"
	"sync"
	"time"
)

// invalidateAllDelay delays a full invalidation, which is one of all tracked keys, so that events in many shards cause
// only one.
const invalidateAllDelay = 10 * time.Millisecond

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
	listBytesMax int

	// mu guards the following fields.
	mu       sync.Mutex
	bytesMax int
	lastID   uint64
	byID     map[uint64]*Tracker
	// readers maps a key to the IDs of the trackers that have read it. Some of them may have been removed.
	readers map[string][]uint64
	// bytes is the memory used by readers.
	bytes    int
	byPrefix map[string][]*Tracker
	// invalidateAllTimer is non-nil while a full invalidation is scheduled.
	invalidateAllTimer *time.Timer
	// sendsNull is true if the scheduled invalidation must be a null invalidation, as after FLUSHDB in Redis.
	sendsNull bool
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
func (table *Table) Set(t *Tracker, o Options) {
	table.mu.Lock()
	defer table.mu.Unlock()
	if t.id == 0 {
		table.lastID++
		t.id = table.lastID
		table.byID[t.id] = t
	}
	for _, prefix := range o.Prefixes {
		table.byPrefix[prefix] = append(table.byPrefix[prefix], t)
	}
	o.Prefixes = append(t.Prefixes, o.Prefixes...)
	t.Options = o
}

// Remove removes a client.
func (table *Table) Remove(t *Tracker) {
	table.mu.Lock()
	defer table.mu.Unlock()
	delete(table.byID, t.id)
	for _, prefix := range t.Prefixes {
		table.byPrefix[prefix] = slices.DeleteFunc(table.byPrefix[prefix], func(other *Tracker) bool { return other == t })
		if len(table.byPrefix[prefix]) == 0 {
			delete(table.byPrefix, prefix)
		}
	}
	if len(table.byID) == 0 {
		table.readers = make(map[string][]uint64)
		table.bytes = 0
	}
}

// ClientCount returns the number of clients.
func (table *Table) ClientCount() int {
	table.mu.Lock()
	defer table.mu.Unlock()
	return len(table.byID)
}

// Size returns the number of tracked keys and prefixes.
func (table *Table) Size() (keys, prefixes int) {
	table.mu.Lock()
	defer table.mu.Unlock()
	return len(table.readers), len(table.byPrefix)
}

// RecordRead records that a client is about to read a key.
func (table *Table) RecordRead(t *Tracker, db int, key []byte) {
	table.mu.Lock()
	defer table.mu.Unlock()
	t.readDatabases |= 1 << db
	ids := table.readers[string(key)]
	if slices.Contains(ids, t.id) {
		return
	}
	if len(ids) >= 2*len(table.byID) {
		// Drop removed trackers, which would otherwise accumulate on a key that never changes.
		ids = slices.DeleteFunc(slices.Clone(ids), func(id uint64) bool { return table.byID[id] == nil })
	}
	table.setReaders(string(key), append(ids, t.id))
	table.evict()
}

// Resize changes the limit of the table's memory.
func (table *Table) Resize(bytesMax int) {
	table.mu.Lock()
	defer table.mu.Unlock()
	table.bytesMax = bytesMax
	table.evict()
}

func (table *Table) evict() {
	if table.bytes <= table.bytesMax {
		return
	}
	for evictedKey, ids := range table.readers {
		table.setReaders(evictedKey, nil)
		table.invalidate(ids, evictedKey)
		if table.bytes <= table.bytesMax {
			return
		}
	}
}

// InvalidateOwnWrite invalidates a key for the client that is about to write it, if that client may have cached it.
func (table *Table) InvalidateOwnWrite(t *Tracker, key []byte) {
	table.mu.Lock()
	defer table.mu.Unlock()
	ids := table.readers[string(key)]
	if index := slices.Index(ids, t.id); index >= 0 {
		table.setReaders(string(key), slices.Concat(ids[:index], ids[index+1:]))
		t.invalidate(key)
	}
}

func (table *Table) setReaders(key string, ids []uint64) {
	size := func(ids []uint64) int { return min(len(ids), 1)*(trackedKeyBytes+len(key)) + len(ids)*readerBytes }
	table.bytes += size(ids) - size(table.readers[key])
	table.readers[key] = ids
	if len(ids) == 0 {
		delete(table.readers, key)
	}
}

// InvalidateKey invalidates a key for the clients that may have cached it. A client that tracks it by prefix, or has read
// only in other databases, is notified only if it is allowed to read the key.
func (table *Table) InvalidateKey(db int, key string) {
	table.mu.Lock()
	defer table.mu.Unlock()
	if ids := table.readers[key]; ids != nil {
		var remaining []uint64
		name := []byte(key)
		for _, id := range ids {
			t := table.byID[id]
			isNotified := t != nil && (t.readDatabases>>db&1 != 0 || t.client.Sees(db, name))
			if isNotified {
				t.invalidate(name)
			}
			if t != nil && (!isNotified || t.mayBeOvertaken()) {
				remaining = append(remaining, id)
			}
		}
		table.setReaders(key, remaining)
	}
	for prefix, trackers := range table.byPrefix {
		if strings.HasPrefix(key, prefix) {
			for _, t := range trackers {
				if t.client.Sees(db, []byte(key)) {
					t.invalidate([]byte(key))
				}
			}
		}
	}
}

func (table *Table) invalidate(ids []uint64, key string) {
	for _, id := range ids {
		if t := table.byID[id]; t != nil {
			t.invalidate([]byte(key))
		}
	}
}

// ScheduleInvalidateAll schedules an invalidation of all keys for all clients within invalidateAllDelay. sendsNull is true if it
// must be a null invalidation, which lists no keys.
func (table *Table) ScheduleInvalidateAll(sendsNull bool) {
	table.mu.Lock()
	defer table.mu.Unlock()
	if table.invalidateAllTimer == nil && len(table.byID) > 0 {
		table.invalidateAllTimer = time.AfterFunc(invalidateAllDelay, table.SendScheduledInvalidation)
	}
	if sendsNull && table.invalidateAllTimer != nil {
		table.sendsNull = true
	}
}

// SendScheduledInvalidation immediately sends the invalidation that ScheduleInvalidateAll has scheduled, if any.
func (table *Table) SendScheduledInvalidation() {
	table.mu.Lock()
	defer table.mu.Unlock()
	if table.invalidateAllTimer == nil {
		return
	}
	table.invalidateAllTimer.Stop()
	// Sizes are counted per receiver, because several clients may redirect to one connection.
	names, sizes := make(map[uint64][][]byte), make(map[Client]int)
	for key, ids := range table.readers {
		name := []byte(key)
		for _, id := range ids {
			if t := table.byID[id]; t != nil {
				sizes[t.Receiver] += len(key) + nameBytes
				if sizes[t.Receiver] <= table.listBytesMax {
					names[id] = append(names[id], name)
				}
			}
		}
		table.setReaders(key, slices.DeleteFunc(slices.Clone(ids), func(id uint64) bool {
			return table.byID[id] == nil || !table.byID[id].mayBeOvertaken()
		}))
	}
	for id, t := range table.byID {
		if table.sendsNull || t.Broadcast || sizes[t.Receiver] > table.listBytesMax {
			// Send a null invalidation. In bcast mode there is no list of keys to send.
			t.invalidate()
			continue
		}
		for chunk := range slices.Chunk(names[id], namesAtOnce) {
			t.invalidate(chunk...)
		}
	}
	table.invalidateAllTimer = nil
	table.sendsNull = false
}

package statestore

import (
	"encoding/binary"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"
)

// Limits of the hot table.
const (
	// hotParts is the number of parts, each with its own lock. With more parts, the method fetch would get too few keys
	// for each part to be useful.
	hotParts = 8
	// hotEntryBytesMax limits the combined size of a key and its value. A larger entry is
	// cheaper to look up in Pebble.
	hotEntryBytesMax = 12 << 10
	// hotKeyBytes is the size up to which an entry's name is built without an allocation.
	hotKeyBytes = 128
)

// hotTable is a key-value cache in front of Pebble, for all replicas of a store. It holds the keys that were recently read
// from Pebble, or written to it from a replica's write buffer (a drain). It also caches the absence of keys. Pebble has all
// of its data, so any entry may be evicted.
//
// Drained keys are cached because written keys are often read soon, for example the head of
// a queue.
type hotTable struct {
	parts     [hotParts]hotPart
	partBytes atomic.Int64
	// namespaces is the last namespace that was assigned; see dataVersion.
	namespaces atomic.Uint64
}

// hotPart has two generations of entries. When the young one is full, the old one is dropped. If an entry of the old
// generation is used, it is copied to the young one, where it hides the original.
type hotPart struct {
	mu sync.Mutex // mu guards the fields below.
	// young and old are nil until the first entry is added.
	young, old *memtable.Table
	// hits and misses count the calls of get.
	hits, misses uint64
}

// dataVersion identifies a state of a replica's data in Pebble.
type dataVersion struct {
	// namespace is a number that precedes the replica's keys in the hot table. It changes when a write to Pebble
	// bypasses the hot table, and is 0 during that write. Entries of former namespaces are evicted like any unused
	// entry.
	namespace uint64
	// drains counts the replica's drains, starting at 1. When an entry is added, its field Commit gets the value of
	// this counter. The entry is valid in that version and in later ones.
	drains uint64
}

func newHotTable(bytes int) *hotTable {
	h := new(hotTable)
	h.resize(bytes)
	return h
}

// SetHotBytes changes Options.HotBytes. A smaller size empties that cache.
func (s *Store) SetHotBytes(bytes int) {
	if e, ok := s.engine.(*pebbleEngine); ok {
		e.buffers.hot.resize(bytes)
	}
}

// resize sets the size. Memtables keep their memory for reuse, so it drops them if they may be too large.
func (h *hotTable) resize(bytes int) {
	partBytes := int64(bytes / hotParts)
	if h.partBytes.Swap(partBytes) <= partBytes {
		return
	}
	for i := range h.parts {
		p := &h.parts[i]
		p.mu.Lock()
		p.young = nil
		p.old = nil
		p.mu.Unlock()
	}
}

// locate returns the name of a key's entry, its hash, and its part. The name is the namespace followed by
// the key. It is appended to buf.
func (h *hotTable) locate(buf []byte, version dataVersion, key []byte) ([]byte, uint32, *hotPart) {
	name := append(binary.BigEndian.AppendUint64(buf, version.namespace), key...)
	hash := version.hash(memtable.Hash(key))
	return name, hash, h.partOf(hash)
}

// hash turns the hash of a key into that of its entry. The factor is 2^32 divided by the golden ratio.
func (v dataVersion) hash(keyHash uint32) uint32 { return keyHash + uint32(v.namespace)*0x9e3779b9 }

// partOf selects a part by the high bits of an entry's hash, because a memtable uses the low
// bits.
func (h *hotTable) partOf(hash uint32) *hotPart { return &h.parts[uint64(hash)*hotParts>>32] }

// get returns a copy of a key's value in a version. The result found is false on a cache miss. On a hit, exists says
// whether the key has a value.
func (h *hotTable) get(version dataVersion, key, valueBuf []byte) (value []byte, exists, found bool) {
	if version.namespace == 0 {
		return nil, false, false
	}
	var buf [hotKeyBytes]byte
	name, hash, p := h.locate(buf[:0], version, key)
	p.mu.Lock()
	defer p.mu.Unlock()
	t, entry := p.newest(hash, name)
	if entry == nil || entry.Commit > version.drains {
		p.misses++
		return nil, false, false
	}
	p.hits++
	exists = !entry.IsDeleted()
	if exists {
		value = memtable.CopyInto(valueBuf, t.Value(entry))
	}
	if t == p.old {
		p.put(hash, name, value, exists, entry.Commit, int(h.partBytes.Load()))
	}
	return value, exists, true
}

// has reports whether get would find a key.
func (h *hotTable) has(version dataVersion, key []byte) bool {
	var buf [hotKeyBytes]byte
	name, hash, p := h.locate(buf[:0], version, key)
	p.mu.Lock()
	defer p.mu.Unlock()
	_, entry := p.newest(hash, name)
	return entry != nil && entry.Commit <= version.drains
}

// lookups returns the numbers of hits and misses.
func (h *hotTable) lookups() (hits, misses uint64) {
	for i := range h.parts {
		p := &h.parts[i]
		p.mu.Lock()
		hits += p.hits
		misses += p.misses
		p.mu.Unlock()
	}
	return hits, misses
}

// add caches a key's value in a version, which must be the latest version.
func (h *hotTable) add(version dataVersion, key, value []byte, exists bool) {
	var buf [hotKeyBytes]byte
	name, hash, p := h.locate(buf[:0], version, key)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.put(hash, name, value, exists, version.drains, int(h.partBytes.Load()))
}

// forget invalidates the entry of a key, if it has one.
func (h *hotTable) forget(version dataVersion, key []byte) {
	var buf [hotKeyBytes]byte
	name, hash, p := h.locate(buf[:0], version, key)
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, entry := p.newest(hash, name); entry != nil {
		entry.Commit = invalidated
	}
}

// invalidated marks an entry whose value is valid in no version.
const invalidated = 1<<64 - 1

// newest returns the entry of a name and its memtable, or nil.
func (p *hotPart) newest(hash uint32, name []byte) (*memtable.Table, *memtable.Entry) {
	for _, t := range [...]*memtable.Table{p.young, p.old} {
		if t == nil {
			break
		}
		if entry := t.Newest(hash, name); entry != nil {
			return t, entry
		}
	}
	return nil, nil
}

// put sets an entry in the young generation. Both generations together have up to limitBytes.
func (p *hotPart) put(hash uint32, name, value []byte, exists bool, validSince uint64, limitBytes int) {
	if p.young == nil {
		p.young = new(memtable.Table)
		p.old = new(memtable.Table)
	}
	if p.young.Bytes()+len(name)+len(value) > limitBytes/2 {
		p.young, p.old = p.old, p.young
		p.young.Reset()
	}
	const noViews = 0
	if exists {
		p.young.Set(hash, name, value, nil, validSince, noViews)
	} else {
		p.young.Remove(hash, name, validSince, noViews)
	}
}

// storedState is the state with which a buffer keeps the hot table consistent with Pebble.
// The buffer's mu guards it.
type storedState struct {
	dataVersion
	// draining is the memtable that is being written to Pebble, or nil.
	draining *memtable.Table
}

// isChanging reports whether a drain is writing the key. A value that a reader has just
// found in Pebble may then be outdated, and must not be cached.
func (s *storedState) isChanging(key []byte) bool {
	return s.draining != nil && s.draining.Has(memtable.Hash(key), key)
}

// read returns the value that Pebble has for a key in a version. It calls readPebble on a miss in
// the hot table.
func (b *buffer) read(version dataVersion, key, buf []byte, readPebble func() ([]byte, bool, error)) ([]byte, bool, error) {
	if value, exists, found := b.owner.hot.get(version, key, buf); found {
		return value, exists, nil
	}
	value, exists, err := readPebble()
	if err != nil || version.namespace == 0 || len(key)+len(value) > hotEntryBytesMax {
		return value, exists, err
	}
	b.mu.RLock()
	defer b.mu.RUnlock()
	if version == b.stored.dataVersion && !b.stored.isChanging(key) {
		b.owner.hot.add(version, key, value, exists)
	}
	return value, exists, nil
}

// write writes a memtable of the buffer to Pebble and to the hot table. Bulk data is not
// cached, because it would evict everything else. Readers keep finding the keys in t until
// the caller removes t and calls finishWrite, both under the same lock.
func (b *buffer) write(t *memtable.Table, pause func()) error {
	b.mu.Lock()
	b.stored.draining = t
	nextVersion := dataVersion{b.stored.namespace, b.stored.drains + 1}
	b.mu.Unlock()
	if err := b.apply(t, pause); err != nil {
		return err
	}
	var hashes [memtable.FetchedAtOnce]uint32
	for entries := range t.Chunks() {
		pause()
		b.owner.hot.fetch(nextVersion, memtable.AppendHashes(hashes[:0], entries))
		for i := range entries {
			switch e := &entries[i]; {
			case e.IsSuperseded():
			case t.Bulk || e.Bytes() > hotEntryBytesMax:
				b.owner.hot.forget(nextVersion, t.Key(e))
			default:
				b.owner.hot.add(nextVersion, t.Key(e), t.Value(e), !e.IsDeleted())
			}
		}
	}
	return nil
}

// finishWrite switches to the version that buffer.write has prepared. The caller holds mu.
func (b *buffer) finishWrite() {
	b.stored.drains++
	b.stored.draining = nil
}

// bypass changes the replica's data in Pebble directly, and invalidates the replica's
// entries in the hot table. The buffer must be drained, and nothing may be committed
// meanwhile.
func (b *buffer) bypass(change func() error) error {
	setNamespace := func(namespace uint64) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.stored.namespace = namespace
	}
	setNamespace(0)
	defer setNamespace(b.owner.hot.namespaces.Add(1))
	return change()
}

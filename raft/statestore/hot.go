package statestore

import (
	"encoding/binary"
	"sync"
	"sync/atomic"
)

// Limits of the hot table.
const (
	hotParts         = 8        // each has a lock of its own. With more, fetch would have too few keys for each
	hotEntryBytesMax = 12 << 10 // of a key and its value. For a larger one, finding it in Pebble is the lesser cost
	hotKeyBytes      = 128      // of a name that is built without an allocation
)

// hotTable keeps what was last read from Pebble or drained to it, for all replicas of a store. That includes keys that
// do not exist. It has nothing that Pebble does not have, so it may forget any entry.
//
// Drained keys are kept because what was written is often read soon, for example the head of a queue.
type hotTable struct {
	parts     [hotParts]hotPart
	partBytes int
	spaces    atomic.Uint64 // the last one that was given
}

// hotPart has two generations of entries. When the young one is full, the old one is dropped. An entry that is used in
// the old one is copied to the young one, and there it hides the original.
type hotPart struct {
	mu         sync.Mutex // guards all below
	young, old *table     // nil until the first entry
	// hits and misses count the calls of get.
	hits, misses uint64
}

// edition names a state of a replica's data in Pebble.
type edition struct {
	// space comes before the keys of its entries. It changes if Pebble is changed in a way that entries do not follow,
	// and is 0 meanwhile. Entries of former spaces are forgotten like any that are not used.
	space uint64
	// drains counts the drains of the replica, from 1 on. An entry has the count since which its value is known to hold.
	drains uint64
}

func newHotTable(bytes int) *hotTable { return &hotTable{partBytes: bytes / hotParts} }

// find returns the name of a key's entry, its hash, and its part. The name may use the memory of to.
func (h *hotTable) find(to []byte, e edition, key []byte) ([]byte, uint32, *hotPart) {
	name := append(binary.BigEndian.AppendUint64(to, e.space), key...)
	hash := e.hash(hashKey(key))
	return name, hash, h.partOf(hash)
}

// hash turns the hash of a key into that of its entry. The factor is 2^32 divided by the golden ratio.
func (e edition) hash(ofKey uint32) uint32 { return ofKey + uint32(e.space)*0x9e3779b9 }

// partOf goes by the high bits of an entry's hash, because a table uses the low ones.
func (h *hotTable) partOf(hash uint32) *hotPart { return &h.parts[uint64(hash)*hotParts>>32] }

// get returns a copy of the value that a key has in an edition. found is false if that is not known.
func (h *hotTable) get(e edition, key, into []byte) (value []byte, there, found bool) {
	if e.space == 0 {
		return nil, false, false
	}
	var room [hotKeyBytes]byte
	name, hash, p := h.find(room[:0], e, key)
	p.mu.Lock()
	defer p.mu.Unlock()
	t, entry := p.newest(hash, name)
	if entry == nil || entry.commit > e.drains {
		p.misses++
		return nil, false, false
	}
	p.hits++
	if there = !entry.deleted; there {
		value = copyInto(into, t.valueOf(entry))
	}
	if t == p.old {
		p.put(hash, name, value, there, entry.commit, h.partBytes)
	}
	return value, there, true
}

// has reports whether get would find a key.
func (h *hotTable) has(e edition, key []byte) bool {
	var room [hotKeyBytes]byte
	name, hash, p := h.find(room[:0], e, key)
	p.mu.Lock()
	defer p.mu.Unlock()
	_, entry := p.newest(hash, name)
	return entry != nil && entry.commit <= e.drains
}

// lookups returns how often get has found a key, and how often not.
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

// add keeps the value that a key has in an edition, which must be the latest.
func (h *hotTable) add(e edition, key, value []byte, there bool) {
	var room [hotKeyBytes]byte
	name, hash, p := h.find(room[:0], e, key)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.put(hash, name, value, there, e.drains, h.partBytes)
}

// forget invalidates the entry of a key, if it has one.
func (h *hotTable) forget(e edition, key []byte) {
	var room [hotKeyBytes]byte
	name, hash, p := h.find(room[:0], e, key)
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, entry := p.newest(hash, name); entry != nil {
		entry.commit = unknown
	}
}

// unknown marks an entry whose value holds in no edition.
const unknown = 1<<64 - 1

// newest returns the entry of a name and its table, or nil.
func (p *hotPart) newest(hash uint32, name []byte) (*table, *tableEntry) {
	for _, t := range [...]*table{p.young, p.old} {
		if t == nil {
			break
		}
		if n := t.find(hash, name); n != 0 {
			return t, t.entry(n)
		}
	}
	return nil, nil
}

// put sets an entry in the young generation. Both generations together have up to limit bytes.
func (p *hotPart) put(hash uint32, name, value []byte, there bool, since uint64, limit int) {
	if p.young == nil {
		p.young, p.old = new(table), new(table)
	}
	if p.young.bytes()+len(name)+len(value) > limit/2 {
		p.young, p.old = p.old, p.young
		p.young.reset()
	}
	const noViews = 0
	if there {
		p.young.set(hash, name, value, nil, since, noViews)
	} else {
		p.young.remove(hash, name, since, noViews)
	}
}

// stored is how a buffer keeps the hot table true to Pebble. The buffer's mu guards it.
type stored struct {
	edition
	draining *table // nil if no drain is under way
}

// isChanging reports whether a value that a reader has found in Pebble may be outdated before it is added.
func (s *stored) isChanging(key []byte) bool {
	return s.draining != nil && s.draining.find(hashKey(key), key) != 0
}

// read returns what Pebble has for a key in an edition. It calls find if the hot table does not know that.
func (b *buffer) read(e edition, key, into []byte, find func() ([]byte, bool, error)) ([]byte, bool, error) {
	if value, there, found := b.set.hot.get(e, key, into); found {
		return value, there, nil
	}
	value, there, err := find()
	if err != nil || e.space == 0 || len(key)+len(value) > hotEntryBytesMax {
		return value, there, err
	}
	b.mu.RLock()
	defer b.mu.RUnlock()
	if e == b.stored.edition && !b.stored.isChanging(key) {
		b.set.hot.add(e, key, value, there)
	}
	return value, there, nil
}

// write writes a table of the buffer to Pebble and to the hot table. Bulk data stays out of that, because it would
// displace everything else. Readers find the keys in the table until the caller has removed it, and has called written
// under the same lock.
func (b *buffer) write(t *table, rest func()) error {
	b.mu.Lock()
	b.stored.draining = t
	next := edition{b.stored.space, b.stored.drains + 1}
	b.mu.Unlock()
	if err := b.apply(t, rest); err != nil {
		return err
	}
	var hashes [fetchedAtOnce]uint32
	for entries := range t.chunks() {
		rest()
		b.set.hot.fetch(next, appendHashes(hashes[:0], entries))
		for i := range entries {
			switch e := &entries[i]; {
			case e.old:
			case t.bulk || e.keyLen+e.valueLen > hotEntryBytesMax:
				b.set.hot.forget(next, t.keyOf(e))
			default:
				b.set.hot.add(next, t.keyOf(e), t.valueOf(e), !e.deleted)
			}
		}
	}
	return nil
}

// written begins the edition that write has prepared. The caller holds mu.
func (b *buffer) written() {
	b.stored.drains++
	b.stored.draining = nil
}

// bypass changes the replica's data in Pebble directly, and makes the hot table forget it. The buffer must be drained,
// and nothing may be committed meanwhile.
func (b *buffer) bypass(change func() error) error {
	enter := func(space uint64) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.stored.space = space
	}
	enter(0)
	defer enter(b.set.hot.spaces.Add(1))
	return change()
}

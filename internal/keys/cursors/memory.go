package cursors

import (
	"container/list"
	"sync"
)

// Limits of what a node remembers. Beyond them it forgets the oldest cursors.
const (
	// freshMax limits the cursors that were not used yet.
	freshMax = 16 << 10
	// usedMax limits the others, which only serve to repeat a step. A node does not see the next step if that goes to another
	// node, so without a limit of their own, the cursors of one long scan would displace those of all others.
	usedMax = 1 << 10
	// entryBytes is the size of an entry without its name.
	entryBytes = 192
)

// entry is a remembered position.
type entry struct {
	// key identifies the entry, and previousKey the one that is forgotten once this one is used. That may be 0.
	key, previousKey uint64
	Position
	// queue is the list that holds the entry.
	queue *list.List
}

// memory maps the SCAN cursors that a node has issued to their positions, because a key's name does not fit into a cursor.
// An entry stays until the scan's next cursor is used, so a client that has lost a reply can repeat the step.
type memory struct {
	mu    sync.Mutex
	byKey map[uint64]*list.Element
	// fresh and used hold *entry values, the newest first.
	fresh, used     list.List
	bytes, bytesMax int
	// serial is the last one that was used. It begins at a random number, so that a cursor from before a restart is very
	// unlikely to get a new meaning.
	serial uint64
}

// store remembers an entry under a new serial. The function keyOf returns the key for a serial, or 0 if that cannot be
// used.
func (m *memory) store(e *entry, keyOf func(serial uint64) uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for e.key == 0 || m.byKey[e.key] != nil {
		m.serial++
		e.key = keyOf(m.serial)
	}
	m.insert(e, &m.fresh)
}

// find returns an entry, and forgets the previous one of its scan.
func (m *memory) find(key uint64) (_ entry, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byKey[key] == nil {
		return entry{}, false
	}
	e := m.remove(m.byKey[key])
	if previous := m.byKey[e.previousKey]; previous != nil {
		m.remove(previous)
	}
	e.previousKey = 0
	m.insert(e, &m.used)
	return *e, true
}

func (m *memory) resize(bytesMax int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.bytesMax = bytesMax
	m.evict()
}

func (m *memory) insert(e *entry, queue *list.List) {
	e.queue = queue
	m.byKey[e.key] = queue.PushFront(e)
	m.bytes += entryBytes + len(e.Start)
	m.evict()
}

func (m *memory) remove(element *list.Element) *entry {
	e := element.Value.(*entry)
	e.queue.Remove(element)
	delete(m.byKey, e.key)
	m.bytes -= entryBytes + len(e.Start)
	return e
}

func (m *memory) evict() {
	for m.used.Len() > usedMax || (m.used.Len() > 0 && m.bytes > m.bytesMax) {
		m.remove(m.used.Back())
	}
	for m.fresh.Len() > freshMax || (m.fresh.Len() > 0 && m.bytes > m.bytesMax) {
		m.remove(m.fresh.Back())
	}
}

package resp

import (
	"container/list"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Limits of the SCAN cursors of a node. If there are too many, the least recently used one is
// dropped. Its scan then gets an error and has to start again.
const (
	cursorLife     = 10 * time.Minute
	cursorsMax     = 16 << 10
	cursorBytesMax = 32 << 20
	cursorBytes    = 128 // size of a cursor without its key
)

// position is where a scan continues: at key start of a shard. The key has the name that clients know.
type position struct {
	order *shardOrder
	next  int // the place of the shard in the order
	start []byte
}

// shardOrder has the shards of a scan in the order in which it reads them. A scan keeps its order if shards move.
type shardOrder struct {
	shards  []uint32
	cursors int // that have it; guarded by cursors.mu
}

// orderOf returns an order of all shards. Scans that begin with the same map share it.
func (t *cursors) orderOf(m *shardmap.Map) *shardOrder {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.order == nil || t.revision != m.Revision {
		t.revision = m.Revision
		if shards := shardscan.Order(m, 0, len(m.Shards)); t.order == nil || !slices.Equal(shards, t.order.shards) {
			t.order = &shardOrder{shards: shards}
		}
	}
	return t.order
}

// hold counts the memory of a position, 1 or -1 times. That of an order counts once for all its cursors.
func (t *cursors) hold(p position, times int) {
	t.bytes += times * (cursorBytes + len(p.start))
	if o := p.order; o != nil {
		had := min(o.cursors, 1)
		o.cursors += times
		t.bytes += (min(o.cursors, 1) - had) * 4 * len(o.shards)
	}
}

// cursors holds the positions of all scans on this node. Each step of a scan gets a new cursor. The previous one
// stays valid until the new one is used, so a client that has lost a reply can repeat the step.
type cursors struct {
	mu     sync.Mutex
	byID   map[uint64]*list.Element // values are *cursor
	recent list.List                // most recently used first
	bytes  int
	now    func() time.Time

	order    *shardOrder // of the last scan that began
	revision uint64      // of its map
}

type cursor struct {
	id, before uint64
	position   position
	used       time.Time
}

func newCursors(now func() time.Time) *cursors {
	return &cursors{byID: make(map[uint64]*list.Element), now: now}
}

// keep stores a position and returns its cursor. before is the previous cursor of the scan, 0 for a new scan.
func (t *cursors) keep(before uint64, p position) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	id := t.newID()
	t.byID[id] = t.recent.PushFront(&cursor{id: id, before: before, position: p, used: t.now()})
	t.hold(p, 1)
	t.forget()
	return id
}

// find returns the position of a cursor, and drops the previous cursor of the scan.
func (t *cursors) find(id uint64) (position, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.forget()
	e := t.byID[id]
	if e == nil {
		return position{}, false
	}
	c := e.Value.(*cursor)
	if before := t.byID[c.before]; before != nil {
		t.remove(before)
	}
	c.before = 0
	c.used = t.now()
	t.recent.MoveToFront(e)
	return c.position, true
}

// cursorBits is the size of a cursor. Some clients keep cursors as floating-point numbers, which have 53 bits.
const cursorBits = 53

// newID returns an unused cursor. It is random, so that a cursor from before a restart does not match a new scan.
func (t *cursors) newID() uint64 {
	for {
		id := rand.Uint64() >> (64 - cursorBits)
		if id != 0 && t.byID[id] == nil {
			return id
		}
	}
}

// forget drops expired cursors, and the oldest ones if there are too many.
func (t *cursors) forget() {
	oldest := t.now().Add(-cursorLife)
	for e := t.recent.Back(); e != nil; e = t.recent.Back() {
		if len(t.byID) <= cursorsMax && t.bytes <= cursorBytesMax && e.Value.(*cursor).used.After(oldest) {
			return
		}
		t.remove(e)
	}
}

func (t *cursors) remove(e *list.Element) {
	c := t.recent.Remove(e).(*cursor)
	delete(t.byID, c.id)
	t.hold(c.position, -1)
}

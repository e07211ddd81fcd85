package resp

import (
	"container/list"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Limits of the SCAN cursors of a node. If there are too many, the least recently used one is
// dropped. Its scan then gets an error and has to start again.
const (
	cursorLife  = 10 * time.Minute
	cursorsMax  = 16 << 10
	cursorBytes = 128 // size of a cursor without its key
)

// position is where a scan continues: at key start of a shard. The key has the name that clients know.
type position struct {
	order *shardOrder
	next  int // the place of the shard in the order
	start []byte

	coverage coverage // a scan keeps it if the feature level rises
	// roster assigns the slots that the scan has covered so far. It is nil unless the coverage is ownSlots.
	roster *roster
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
	bytesMax int

	mu     sync.Mutex
	byID   map[uint64]*list.Element // values are *cursor
	recent list.List                // most recently used first
	bytes  int
	now    func() time.Time
	self   func() raft.NodeID

	order    *shardOrder // of the last scan that began here, or came from another node
	revision uint64      // of its map; 0: not known
}

type cursor struct {
	id, before uint64
	position   position
	used       time.Time
}

func newCursors(now func() time.Time, self func() raft.NodeID, bytesMax int) *cursors {
	return &cursors{byID: make(map[uint64]*list.Element), now: now, self: self, bytesMax: bytesMax}
}

// keep stores a position and returns its cursor. before is the previous cursor of the scan, 0 for a new scan.
func (t *cursors) keep(before uint64, p position) uint64 {
	self := t.self()
	t.mu.Lock()
	defer t.mu.Unlock()
	id := t.newID(self)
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

// export returns a cursor for another node, nil if there is none with that ID. This node will not see the scan's next
// cursor. So this one is the first to be dropped for room, or a long scan would push out the cursors of others.
func (t *cursors) export(id uint64) *flotillav1.Cursor {
	p, found := t.find(id)
	if !found {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.byID[id]; e != nil {
		t.recent.MoveToBack(e)
	}
	return &flotillav1.Cursor{Shards: p.order.shards, Next: uint32(p.next), Start: p.start}
}

// adopt returns the position in a cursor of another node, which may be nil, if it fits a cluster with so many shards.
func (t *cursors) adopt(c *flotillav1.Cursor, shards int) (position, bool) {
	all := c.GetShards()
	if len(all) != shards || uint64(c.GetNext()) >= uint64(shards) || uint64(slices.Max(all)) >= uint64(shards) {
		return position{}, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.order == nil || !slices.Equal(all, t.order.shards) { // otherwise it needs no memory of its own
		t.order, t.revision = &shardOrder{shards: all}, 0
	}
	return position{order: t.order, next: int(c.Next), start: c.Start}, true
}

const (
	// cursorBits is the size of a cursor. Some clients keep cursors as floating-point numbers, which have 53 bits.
	cursorBits = 53
	// cursorNodeMask selects the bits that are those of the node's ID, so that another node knows whom to ask.
	cursorNodeMask = 1<<10 - 1
)

// madeBy returns a function that reports whether a node may have made a cursor.
func madeBy(id uint64) func(raft.NodeID) bool {
	return func(node raft.NodeID) bool { return (id^uint64(node))&cursorNodeMask == 0 }
}

// newID returns an unused cursor. Most of it is random, so that one from before a restart does not match a new scan.
func (t *cursors) newID(self raft.NodeID) uint64 {
	for {
		id := rand.Uint64()>>(64-cursorBits)&^cursorNodeMask | uint64(self)&cursorNodeMask
		if id != 0 && t.byID[id] == nil {
			return id
		}
	}
}

// forget drops expired cursors, and the oldest ones if there are too many.
func (t *cursors) forget() {
	oldest := t.now().Add(-cursorLife)
	for e := t.recent.Back(); e != nil; e = t.recent.Back() {
		if len(t.byID) <= cursorsMax && t.bytes <= t.bytesMax && e.Value.(*cursor).used.After(oldest) {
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

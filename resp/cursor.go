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
	"github.com/flotilla-kv/flotilla/resp/internal/finder"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Limits of the SCAN cursors of a node. If there are too many, the least recently used one is
// dropped. Its scan then gets an error and has to start again.
const (
	cursorLifetime = 10 * time.Minute
	cursorsMax     = 16 << 10
	// cursorBytes is the size of a cursor without its key.
	cursorBytes = 128
)

// position is the shard and the key at which a scan continues.
type position struct {
	order *shardOrder
	// next is the index of the shard in order.shards.
	next int
	// start is the next key, without its database prefix.
	start []byte

	// coverage says which keys the scan reports: all, or only this node's share of the shards or hash slots. It is
	// chosen when the scan begins, and stays the same even if the cluster's feature level rises during the scan.
	coverage coverage
	// roster is the slot assignment that the scan has used so far. It is nil unless the coverage is ownSlots.
	roster *finder.Roster
}

// shardOrder has the shards of a scan in the order in which it reads them. A scan keeps its order if shards move.
type shardOrder struct {
	shards []uint32
	// cursors counts the cursors that use this order. The lock of the cursor table (type cursors) guards it.
	cursors int
}

// orderOf returns the order in which a scan reads all shards. Scans that begin with the same shard map share it.
func (t *cursors) orderOf(m *shardmap.Map) *shardOrder {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.order == nil || t.revision != m.Revision {
		t.revision = m.Revision
		if shards := shardscan.SortByGroup(m, 0, len(m.Shards)); t.order == nil || !slices.Equal(shards, t.order.shards) {
			t.order = &shardOrder{shards: shards}
		}
	}
	return t.order
}

// countMemory adds (sign = 1) or subtracts (sign = -1) the memory of a position. A shared shardOrder is counted once.
func (t *cursors) countMemory(p position, sign int) {
	t.bytes += sign * (cursorBytes + len(p.start))
	if o := p.order; o != nil {
		countedBefore := min(o.cursors, 1)
		o.cursors += sign
		t.bytes += (min(o.cursors, 1) - countedBefore) * 4 * len(o.shards)
	}
}

// cursors holds the positions of all scans on this node. Each step of a scan gets a new cursor. The previous one
// stays valid until the new one is used, so a client that has lost a reply can repeat the step.
type cursors struct {
	mu       sync.Mutex
	bytesMax int
	// byID maps a cursor's ID to its element in recent.
	byID map[uint64]*list.Element
	// recent holds *cursor values, the most recently used first.
	recent list.List
	bytes  int
	now    func() time.Time
	selfID func() raft.NodeID

	// order is the shard order of the last scan that was started here or adopted from another node.
	order *shardOrder
	// revision is the shard map revision from which order was computed, or 0 if that is unknown.
	revision uint64
}

// cursor is a stored position of a scan. The client gets only its ID, which is the number that Redis calls a cursor.
type cursor struct {
	id, previousID uint64
	position       position
	lastUsed       time.Time
}

func newCursors(now func() time.Time, self func() raft.NodeID, bytesMax int) *cursors {
	return &cursors{byID: make(map[uint64]*list.Element), now: now, selfID: self, bytesMax: bytesMax}
}

// store stores a position in a new cursor, and returns that cursor's ID. previousID is the ID of the scan's previous
// cursor, or 0 for a new scan.
func (t *cursors) store(previousID uint64, p position) uint64 {
	self := t.selfID()
	t.mu.Lock()
	defer t.mu.Unlock()
	id := t.newID(self)
	t.byID[id] = t.recent.PushFront(&cursor{id: id, previousID: previousID, position: p, lastUsed: t.now()})
	t.countMemory(p, 1)
	t.evict()
	return id
}

// find returns the position of the cursor with the given ID, and drops the previous cursor of the scan.
func (t *cursors) find(id uint64) (position, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.evict()
	e := t.byID[id]
	if e == nil {
		return position{}, false
	}
	c := e.Value.(*cursor)
	if previous := t.byID[c.previousID]; previous != nil {
		t.remove(previous)
	}
	c.previousID = 0
	c.lastUsed = t.now()
	t.recent.MoveToFront(e)
	return c.position, true
}

// export returns a cursor for use by another node, or nil if the ID is unknown. This node will not see the scan's next
// cursor, so it marks this one to be evicted first. Otherwise a long scan would evict the cursors of other scans.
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

// adopt converts a cursor from another node to a position. It returns false if c is nil or does not match the number of
// shards.
func (t *cursors) adopt(c *flotillav1.Cursor, shardCount int) (position, bool) {
	orderedShards := c.GetShards()
	if len(orderedShards) != shardCount || uint64(c.GetNext()) >= uint64(shardCount) || uint64(slices.Max(orderedShards)) >= uint64(shardCount) {
		return position{}, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.order == nil || !slices.Equal(orderedShards, t.order.shards) {
		// The cached order differs, so replace it. Later cursors of this scan can then share the new one.
		t.order = &shardOrder{shards: orderedShards}
		t.revision = 0
	}
	return position{order: t.order, next: int(c.Next), start: c.Start}, true
}

const (
	// cursorBits is the size of a cursor's ID. Some clients keep IDs as floating-point numbers, which have 53 bits.
	cursorBits = 53
	// cursorNodeMask selects the bits of a cursor's ID that are copied from the node's ID, so that other nodes can
	// find the node that stores the cursor.
	cursorNodeMask = 1<<10 - 1
)

// madeBy returns a function that reports whether a node may have made the cursor with the given ID.
func madeBy(id uint64) func(raft.NodeID) bool {
	return func(node raft.NodeID) bool { return (id^uint64(node))&cursorNodeMask == 0 }
}

// newID returns an ID that no cursor has. Most of its bits are random, so that an ID that a client got before this node
// restarted is unlikely to match the cursor of a new scan.
func (t *cursors) newID(self raft.NodeID) uint64 {
	for {
		id := rand.Uint64()>>(64-cursorBits)&^cursorNodeMask | uint64(self)&cursorNodeMask
		if id != 0 && t.byID[id] == nil {
			return id
		}
	}
}

func (t *cursors) resize(bytesMax int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.bytesMax = bytesMax
	t.evict()
}

// evict drops expired cursors, and the oldest ones if there are too many.
func (t *cursors) evict() {
	expiryCutoff := t.now().Add(-cursorLifetime)
	for e := t.recent.Back(); e != nil; e = t.recent.Back() {
		if len(t.byID) <= cursorsMax && t.bytes <= t.bytesMax && e.Value.(*cursor).lastUsed.After(expiryCutoff) {
			return
		}
		t.remove(e)
	}
}

func (t *cursors) remove(e *list.Element) {
	c := t.recent.Remove(e).(*cursor)
	delete(t.byID, c.id)
	t.countMemory(c.position, -1)
}

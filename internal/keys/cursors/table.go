package cursors

import (
	"bytes"
	"container/list"
	"math/rand/v2"
	"slices"

	"github.com/cespare/xxhash/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// A table takes at most the node's memory divided by memoryShare.
const memoryShare = 64

// Scan describes the command that uses or gets a cursor.
type Scan struct {
	// Shards and Level are those of the cluster.
	Shards int
	Level  uint32
	// Database and Prefix say which keys are scanned. A cursor with a name is lost if they change.
	Database int
	Prefix   []byte
	// IsInScript is true in a script or a transaction.
	IsInScript bool
	// IsAtFinderPort is true if the command can continue a scan that has a Position.Share.
	IsAtFinderPort bool
}

// Position is where a scan continues.
type Position struct {
	shardscan.Place
	// Share is nil if the scan covers all keys. Otherwise it describes the part that one node reports at its finder port.
	// Only that port of that node can continue such a scan. Anywhere else, it starts over and covers all keys.
	Share any
}

// Peers links a node to the others. *pubsub.Hub implements it.
type Peers interface {
	Self() raft.NodeID
	// Cursor asks the nodes for which mayHave is true. It calls mayHave for each other node of the cluster.
	Cursor(key uint64, mayHave func(raft.NodeID) bool) *flotillav1.Cursor
	// HandleCursors sets the function that answers them.
	HandleCursors(find func(key uint64) *flotillav1.Cursor)
}

// Table issues the cursors of a node. It is safe for concurrent use.
type Table struct {
	peers  Peers
	memory memory
}

// New returns the table of a node without peers. The gate may be nil.
func New(gate *admit.Gate) *Table {
	t := &Table{peers: noPeers{}, memory: memory{byKey: make(map[uint64]*list.Element), serial: rand.Uint64()}}
	gate.FollowShare(memoryShare, t.memory.resize)
	return t
}

// Connect lets cursors pass between this node and others. It must be called before the table is used.
func (t *Table) Connect(peers Peers) {
	t.peers = peers
	peers.HandleCursors(t.export)
}

type noPeers struct{}

func (noPeers) Self() raft.NodeID                                        { return 0 }
func (noPeers) Cursor(uint64, func(raft.NodeID) bool) *flotillav1.Cursor { return nil }
func (noPeers) HandleCursors(func(uint64) *flotillav1.Cursor)            {}

// Handle passes a Table through the options of a public package, without making its methods public. The zero value has
// none.
type Handle struct{ table *Table }

// HandleOf wraps a table.
func HandleOf(t *Table) Handle { return Handle{t} }

// TableOf returns the table of a handle, or nil.
func TableOf(h Handle) *Table { return h.table }

// The key of an opaque cursor is the cursor itself. Other keys have these bits above their cursor.
const (
	// scopedBit is set, and the bits below it hold a hash of the scan's database and prefix. So even a serial that has
	// been used again leads no scan to the name of one with another prefix.
	scopedBit = 1 << 62
	// plainBit is added to a key in a request to other nodes. It asks for a response whose field Next is the shard itself.
	// Release 0.7.0 knows no such key.
	plainBit = 1 << 63
)

// keyOf returns the key under which a cursor in the format of level 8 is remembered.
func (s *Scan) keyOf(cursor uint64) uint64 {
	scope := xxhash.Sum64(s.Prefix) + uint64(s.Database)
	return scopedBit | scope<<cursorBits&(scopedBit-1) | cursor
}

func (s *Scan) decode(cursor uint64) (_ number, ok bool) {
	n, ok := decode(cursor, s.Shards)
	return n, ok && s.Level >= protocol.Level8
}

// Issue returns the cursor for a position. previous is the cursor of the step that has led there.
func (t *Table) Issue(s Scan, previous uint64, p Position) uint64 {
	if s.Level >= protocol.Level8 && p.Start == nil && p.Share == nil {
		return number{node: encodePageShards(p.PageShards), isFromScript: s.IsInScript, shard: p.Shard}.encode(s.Shards)
	}
	p.Start = bytes.Clone(p.Start) // It may be a part of a large response.
	e := &entry{Position: p, shards: s.Shards}
	switch _, ok := s.decode(previous); {
	case s.IsInScript: // A script may take several steps, and then run again from its first cursor.
	case ok:
		e.previousKey = s.keyOf(previous)
	default:
		e.previousKey = previous
	}
	self := t.peers.Self()
	var cursor uint64
	t.memory.store(e, func(serial uint64) uint64 {
		if s.Level < protocol.Level8 {
			cursor = encodeOpaque(self, serial)
			return cursor
		}
		n := number{node: uint64(self), isFromScript: s.IsInScript, shard: p.Shard, losses: p.Losses, serial: serial}
		if p.Share != nil {
			n.shard = 0
		}
		cursor = n.encode(s.Shards)
		if stored, _ := s.decode(cursor); stored.serial == 0 {
			return 0
		}
		return s.keyOf(cursor)
	})
	return cursor
}

// Find returns the position of a cursor. If the cursor is lost, the position is an earlier one. Find may wait a second
// for another node.
func (t *Table) Find(s Scan, cursor uint64) (p Position, isLost bool) {
	p, isLost = t.locate(s, cursor)
	p.Losses = 0
	if n, ok := s.decode(cursor); ok && n.shard == p.Shard {
		p.Losses = n.losses
	}
	if isLost {
		p.Losses++
	}
	return p, isLost
}

// locate is like Find, but does not count the losses.
func (t *Table) locate(s Scan, cursor uint64) (p Position, isLost bool) {
	n, ok := s.decode(cursor)
	switch {
	case cursor == 0:
		return Position{}, false
	case !ok && cursor >= 1<<opaqueBits:
		return Position{}, true
	case !ok:
		p, ok = t.find(s, cursor, func(node raft.NodeID) bool { return mayBeOpaqueOf(node, cursor) })
		return p, !ok
	case n.serial == 0:
		return Position{Place: shardscan.Place{Shard: n.shard, PageShards: decodePageShards(n.node)}}, false
	}
	mayBeOpaque := mayBeOpaqueOf(t.peers.Self(), cursor)
	p, ok = t.find(s, s.keyOf(n.encode(s.Shards)), func(node raft.NodeID) bool {
		mayBeOpaque = mayBeOpaque || mayBeOpaqueOf(node, cursor)
		return uint64(node)&nodeMask == n.node
	})
	if !ok && !mayBeOpaque {
		p.Shard = n.shard
	}
	return p, !ok
}

// find looks for a key at this node, and then at the peers that may have it.
func (t *Table) find(s Scan, key uint64, mayHave func(raft.NodeID) bool) (_ Position, ok bool) {
	if e, ok := t.memory.find(key); ok && (e.Share == nil || s.IsAtFinderPort) {
		return e.Position, true
	}
	// Release 0.7.0 also hands out the cursors of its finder port, without saying that they cover only a share.
	if key&scopedBit == 0 && !s.IsAtFinderPort {
		return fromOrder(t.peers.Cursor(key, mayHave), s.Shards)
	}
	c := t.peers.Cursor(key|plainBit, mayHave)
	if c == nil || uint64(c.Next) >= uint64(s.Shards) {
		return Position{}, false
	}
	return positionAt(c.Next, c.Start), true
}

// fromOrder converts a cursor that lists the order of its shards. Release 0.7.0 scans group by group, so the scan goes back
// to the lowest shard that is not finished. It does so only once, because all releases keep the order of a cursor.
func fromOrder(c *flotillav1.Cursor, shards int) (_ Position, ok bool) {
	order := c.GetShards()
	if len(order) != shards || uint64(c.GetNext()) >= uint64(shards) || uint64(slices.Max(order)) >= uint64(shards) {
		return Position{}, false
	}
	if lowest := slices.Min(order[c.Next:]); lowest != order[c.Next] {
		return positionAt(lowest, nil), true
	}
	return positionAt(order[c.Next], c.Start), true
}

func positionAt(shard uint32, start []byte) Position {
	if len(start) == 0 {
		start = nil
	}
	return Position{Place: shardscan.Place{Shard: int(shard), Start: start}}
}

// export answers another node. It returns nil if the key is unknown.
func (t *Table) export(key uint64) *flotillav1.Cursor {
	e, ok := t.memory.find(key &^ plainBit)
	if !ok || e.Share != nil {
		return nil
	}
	c := &flotillav1.Cursor{Next: uint32(e.Shard), Start: e.Start}
	if key&plainBit == 0 {
		c.Shards = make([]uint32, e.shards)
		for shard := range c.Shards {
			c.Shards[shard] = uint32(shard)
		}
	}
	return c
}

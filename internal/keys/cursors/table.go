package cursors

import (
	"bytes"
	"container/list"
	"math/rand/v2"

	"github.com/cespare/xxhash/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/shardscan"
	"github.com/flotilla-kv/flotilla/raft"
)

// A table takes at most the node's memory divided by memoryShare.
const memoryShare = 64

// Scan describes the command that uses or gets a cursor.
type Scan struct {
	// Shards is the number of shards in the cluster.
	Shards int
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
	// Share is nil if the scan covers all keys. Otherwise it describes the part that one node reports at its finder port,
	// the port for Redis Cluster clients. Only that port of that node can continue such a scan. Anywhere else, it starts
	// over and covers all keys.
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

// Table issues and resolves a node's SCAN cursors. A cursor is a number that holds a shard. The issuing node remembers the
// next key's name, and other nodes ask it. If the name cannot be found, the cursor is lost, and the scan repeats that shard.
// A Table is safe for concurrent use.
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

// The key under which a cursor is remembered has these bits above the cursor.
const (
	// scopedBit is set, and the bits below it hold a hash of the scan's database and prefix. So even a serial that has
	// been used again leads no scan to the name of one with another prefix.
	scopedBit = 1 << 62
	// plainBit is added to a key in a request to other nodes. It asks for a response whose field Next is the shard itself.
	plainBit = 1 << 63
)

// keyOf returns the key under which a cursor is remembered.
func (s *Scan) keyOf(cursor uint64) uint64 {
	scope := xxhash.Sum64(s.Prefix) + uint64(s.Database)
	return scopedBit | scope<<cursorBits&(scopedBit-1) | cursor
}

// Issue returns the cursor for a position. previous is the cursor of the step that has led there.
func (t *Table) Issue(s Scan, previous uint64, p Position) uint64 {
	if p.Start == nil && p.Share == nil {
		return number{node: encodePageShards(p.PageShards), isFromScript: s.IsInScript, shard: p.Shard}.encode(s.Shards)
	}
	p.Start = bytes.Clone(p.Start) // It may be a part of a large response.
	e := &entry{Position: p}
	// A script may take several steps, and then run again from its first cursor.
	if _, ok := decode(previous, s.Shards); ok && !s.IsInScript {
		e.previousKey = s.keyOf(previous)
	}
	self := t.peers.Self()
	var cursor uint64
	t.memory.store(e, func(serial uint64) uint64 {
		n := number{node: uint64(self), isFromScript: s.IsInScript, shard: p.Shard, losses: p.Losses, serial: serial}
		if p.Share != nil {
			n.shard = 0
		}
		cursor = n.encode(s.Shards)
		if stored, _ := decode(cursor, s.Shards); stored.serial == 0 {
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
	if n, ok := decode(cursor, s.Shards); ok && n.shard == p.Shard {
		p.Losses = n.losses
	}
	if isLost {
		p.Losses++
	}
	return p, isLost
}

// locate is like Find, but does not count the losses.
func (t *Table) locate(s Scan, cursor uint64) (p Position, isLost bool) {
	n, ok := decode(cursor, s.Shards)
	switch {
	case !ok:
		return Position{}, cursor != 0
	case n.serial == 0:
		return Position{Place: shardscan.Place{Shard: n.shard, PageShards: decodePageShards(n.node)}}, false
	}
	key := s.keyOf(n.encode(s.Shards))
	if e, ok := t.memory.find(key); ok && (e.Share == nil || s.IsAtFinderPort) {
		return e.Position, false
	}
	c := t.peers.Cursor(key|plainBit, func(node raft.NodeID) bool { return uint64(node)&nodeMask == n.node })
	if c == nil || uint64(c.Next) >= uint64(s.Shards) {
		return positionAt(uint32(n.shard), nil), true
	}
	return positionAt(c.Next, c.Start), false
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
	return &flotillav1.Cursor{Next: uint32(e.Shard), Start: e.Start}
}

package cursors

import (
	"math/rand/v2"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
)

// network maps each node of a cluster to the function that answers for it, which is nil while the node is down.
type network map[raft.NodeID]func(key uint64) *flotillav1.Cursor

type peer struct {
	network
	id raft.NodeID
}

func (p peer) Self() raft.NodeID                                  { return p.id }
func (p peer) HandleCursors(find func(uint64) *flotillav1.Cursor) { p.network[p.id] = find }

func (p peer) Cursor(key uint64, mayHave func(raft.NodeID) bool) (c *flotillav1.Cursor) {
	for id, find := range p.network {
		if id != p.id && mayHave(id) && find != nil && c == nil {
			c = find(key)
		}
	}
	return c
}

// start starts or restarts a node.
func (n network) start(id raft.NodeID) *Table {
	t := New(nil)
	t.Connect(peer{n, id})
	return t
}

func at(shard uint32, start string) Position { return positionAt(shard, []byte(start)) }

func expect(t *testing.T, table *Table, s Scan, cursor uint64, want Position, wantLost bool) {
	t.Helper()
	got, isLost := table.Find(s, cursor)
	if got.Shard != want.Shard || string(got.Start) != string(want.Start) || got.Share != want.Share || isLost != wantLost {
		t.Fatalf("cursor %d leads to %q in shard %d (lost: %t), want %q in shard %d (%t)", cursor, got.Start, got.Shard, isLost, want.Start, want.Shard, wantLost)
	}
}

func TestALostCursorLeadsToAnEarlierPlace(t *testing.T) {
	n, s := network{}, Scan{Shards: 1024}
	a, b := n.start(1), n.start(2)
	cursor := a.Issue(s, 0, at(700, "k"))
	expect(t, a, s, cursor, at(700, "k"), false)
	expect(t, b, s, cursor, at(700, "k"), false)
	n[1] = nil
	expect(t, b, s, cursor, at(700, ""), true)
	a = n.start(1)
	a.Issue(s, 0, at(700, "z"))
	expect(t, a, s, cursor, at(700, ""), true)
	expect(t, a, s, cursor&^mark, Position{}, true)
}

func TestAForgottenCursorGetsNoNewMeaning(t *testing.T) {
	table, s := network{}.start(1), Scan{Shards: 1 << 16}
	seen := make(map[uint64]bool)
	first := table.Issue(s, 0, at(5, "a"))
	for range 2 * freshMax {
		cursor := table.Issue(s, 0, at(5, "z"))
		if seen[cursor] || cursor == first {
			t.Fatalf("cursor %d was issued twice", cursor)
		}
		seen[cursor] = true
	}
	expect(t, table, s, first, at(5, ""), true)

	// Even if a restarted node happens to use the same serial, only a scan of the same keys can be misled.
	cursor := table.Issue(s, 0, at(5, "z"))
	expect(t, table, Scan{Shards: s.Shards, Prefix: []byte("p")}, cursor, at(5, ""), true)
	expect(t, table, Scan{Shards: s.Shards, Database: 1}, cursor, at(5, ""), true)
}

func TestCursorsAreSmall(t *testing.T) {
	for _, shards := range []int{1, 1024, 1 << 16} {
		for i := range 100 {
			table, s := network{}.start(raft.NodeID(1+i)), Scan{Shards: shards, IsInScript: i%2 == 0}
			shard := rand.Uint32N(uint32(shards))
			between, within := table.Issue(s, 0, at(shard, "")), table.Issue(s, 0, at(shard, "k"))
			if between == 0 || between >= 1<<26 || within >= 1e14 || IsFromScript(within) != s.IsInScript {
				t.Fatalf("the cursors are %d and %d", between, within)
			}
			expect(t, network{}.start(1), s, between, at(shard, ""), false)
			for _, cut := range []uint64{uint64(uint32(within)), uint64(int32(within))} {
				if p, _ := table.Find(s, cut); p.Shard != int(shard) {
					t.Fatalf("cursor %d leads to shard %d if it is cut to %d, want %d", within, p.Shard, int64(cut), shard)
				}
			}
		}
	}
}

func TestACursorKeepsTheSizeOfItsPages(t *testing.T) {
	table, s := network{}.start(1), Scan{Shards: 1024}
	for shards := range 1 << 15 {
		p := at(9, "")
		p.PageShards = shards
		if got, _ := table.Find(s, table.Issue(s, 0, p)); got.Shard != 9 || 4*got.PageShards > 5*shards || 5*got.PageShards < 4*shards {
			t.Fatalf("pages of %d shards become %+v", shards, got)
		}
	}
}

func TestAShareContinuesOnlyAtItsFinderPort(t *testing.T) {
	n, redisPort, finderPort := network{}, Scan{Shards: 1024}, Scan{Shards: 1024}
	finderPort.IsAtFinderPort = true
	a, b := n.start(1), n.start(2)
	p := at(700, "")
	p.Share = "slots"
	cursor := a.Issue(finderPort, 0, p)
	expect(t, a, finderPort, cursor, p, false)
	expect(t, a, redisPort, cursor, Position{}, true)
	expect(t, b, redisPort, cursor, Position{}, true)
	expect(t, b, finderPort, cursor, Position{}, true)
	// The scan then covers all keys, so any node can continue it.
	expect(t, a, finderPort, b.Issue(finderPort, cursor, at(1, "k")), at(1, "k"), false)
}

func TestBusyScansDisplaceNoIdleCursor(t *testing.T) {
	n, s := network{}, Scan{Shards: 1024}
	a, b := n.start(1), n.start(2)
	idle := a.Issue(s, 0, at(1, "idle"))
	local, hopping := uint64(0), uint64(0)
	for range freshMax + 1 {
		local = a.Issue(s, local, at(2, "k"))
		expect(t, a, s, local, at(2, "k"), false)
		hopping = a.Issue(s, b.Issue(s, hopping, at(3, "")), at(3, "k"))
		expect(t, b, s, hopping, at(3, "k"), false)
	}
	expect(t, a, s, idle, at(1, "idle"), false)
	if entries := len(a.memory.byKey); entries > usedMax {
		t.Errorf("the node remembers %d cursors, want at most %d", entries, usedMax)
	}
}

func TestLargeNamesStayWithinTheMemory(t *testing.T) {
	const bytesMax = 1 << 20
	table, s := network{}.start(1), Scan{Shards: 1024}
	table.memory.resize(bytesMax)
	for i := range 100 {
		if cursor := table.Issue(s, 0, positionAt(0, make([]byte, limits.KeyBytesMax))); i%2 == 0 {
			table.Find(s, cursor)
		}
		if table.memory.bytes > bytesMax {
			t.Fatalf("the cursors take %d bytes, want at most %d", table.memory.bytes, bytesMax)
		}
	}
}

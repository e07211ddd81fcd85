package resp

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const cursorBytesMax = 32 << 20

// testCursors returns the cursor table of node 7, and its clock for the test to set.
func testCursors() (*cursors, *time.Time) {
	now := time.Unix(1_000_000, 0)
	return newCursors(func() time.Time { return now }, func() raft.NodeID { return 7 }, cursorBytesMax), &now
}

func TestCursorIsKept(t *testing.T) {
	table, now := testCursors()
	first := table.store(0, position{next: 3, start: []byte("k")})
	if first == 0 {
		t.Fatal("got cursor 0, which starts a new scan")
	}
	*now = now.Add(cursorLifetime - time.Second)
	for range 2 {
		// A client may use a cursor twice.
		if p, ok := table.find(first); !ok || p.next != 3 || string(p.start) != "k" {
			t.Fatalf("find returned %v, %v; want the stored position", p, ok)
		}
	}
	// The lifetime counts from the cursor's last use.
	*now = now.Add(cursorLifetime - time.Second)
	if _, ok := table.find(first); !ok {
		t.Error("a cursor in use was forgotten")
	}
	*now = now.Add(cursorLifetime)
	if _, ok := table.find(first); ok {
		t.Error("a cursor lives on ten minutes after its last use")
	}
	if len(table.byID) != 0 || table.bytes != 0 || table.recent.Len() != 0 {
		t.Errorf("%d cursors and %d bytes remain after expiry, want none", len(table.byID), table.bytes)
	}
}

// TestCursorsSurviveFloats checks that a cursor fits a float64, because node-redis 4 parses cursors as JavaScript
// numbers.
func TestCursorsSurviveFloats(t *testing.T) {
	table, _ := testCursors()
	for range 1000 {
		if id := table.store(0, position{}); uint64(float64(id)) != id || id >= 1<<53 {
			t.Fatalf("cursor %d is %d as a float", id, uint64(float64(id)))
		}
	}
}

// TestAScanKeepsAtMostTwoCursors checks that a scan holds at most two cursors. The previous one is kept until the newest is used.
func TestAScanKeepsAtMostTwoCursors(t *testing.T) {
	table, _ := testCursors()
	ids := []uint64{table.store(0, position{})}
	for range 100 {
		lastID := ids[len(ids)-1]
		if _, ok := table.find(lastID); !ok {
			t.Fatal("the newest cursor is gone")
		}
		ids = append(ids, table.store(lastID, position{}))
		if _, ok := table.byID[lastID]; !ok {
			t.Fatal("a cursor is gone before its successor was used")
		}
		if len(table.byID) > 2 {
			t.Fatalf("%d cursors for one scan, want at most 2", len(table.byID))
		}
	}
}

func TestCursorsAreBounded(t *testing.T) {
	table, _ := testCursors()
	oldest := table.store(0, position{})
	for i := range cursorsMax {
		table.store(0, position{next: i})
	}
	if len(table.byID) != cursorsMax {
		t.Errorf("the table has %d cursors, want cursorsMax", len(table.byID))
	}
	if _, ok := table.find(oldest); ok {
		t.Error("the oldest cursor was kept past the limit")
	}
	for range 2 * cursorBytesMax / limits.KeyBytesMax {
		table.store(0, position{start: make([]byte, limits.KeyBytesMax)})
	}
	if table.bytes > cursorBytesMax {
		t.Errorf("the cursors take %d bytes, want at most cursorBytesMax", table.bytes)
	}
}

// TestScanRepeats asks for each page twice, like a client that has lost a reply. Both replies must have the same keys.
func TestScanRepeats(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	c := dial(t, s.Addr().String())
	for i := range 300 {
		c.send(array("SET", fmt.Sprint("k", i), "v"))
	}
	for range 300 {
		c.reply()
	}
	seen := make(map[string]bool)
	cursor := "0"
	for {
		page := c.do("SCAN", cursor, "COUNT", "20")
		if cursor != "0" {
			repeatedPage := c.do("SCAN", cursor, "COUNT", "20")
			if pageKeys(repeatedPage) != pageKeys(page) {
				t.Fatalf("a repeated SCAN returned %q, but the first returned %q", repeatedPage, page)
			}
			page = repeatedPage
		}
		for _, key := range strings.Fields(pageKeys(page)) {
			if seen[key] {
				t.Errorf("the scan returned %s twice", key)
			}
			seen[key] = true
		}
		cursor = strings.Split(page, "\r\n")[2]
		if cursor == "0" {
			break
		}
	}
	if len(seen) != 300 {
		t.Errorf("the scan returned %d keys, want 300", len(seen))
	}
}

// pageKeys returns the keys of a SCAN reply, separated by spaces.
func pageKeys(reply string) string {
	var keys []string
	for _, line := range strings.Split(reply, "\r\n")[3:] {
		if strings.HasPrefix(line, "k") {
			keys = append(keys, line)
		}
	}
	return strings.Join(keys, " ")
}

// TestScansShareOneShardOrder checks that scans share one order of shards until a shard moves. The order counts as
// memory while a cursor refers to it.
func TestScansShareOneShardOrder(t *testing.T) {
	table, _ := testCursors()
	m := &shardmap.Map{Level: protocol.Level4, Shards: make([]shardmap.Assignment, 1024)}
	first := table.orderOf(m)
	id := table.store(0, position{order: first})
	table.store(id, position{order: first})
	m.Revision++
	if table.orderOf(m) != first || table.bytes != 2*cursorBytes+4*1024 {
		t.Errorf("the order is not shared: %d bytes", table.bytes)
	}
	m.Revision = m.Revision + 1
	m.Shards[0].Group = 2
	if next := table.orderOf(m); next.shards[0] != 1 || first.shards[0] != 0 {
		t.Error("a move does not lead to a new order")
	}
	table.now = func() time.Time { return time.Now().Add(2 * cursorLifetime) }
	table.evict()
	if table.bytes != 0 {
		t.Errorf("%d bytes are left after all cursors have expired, want 0", table.bytes)
	}
}

// TestCursorsOfOtherNodes checks that a scan that changes nodes at each step does not evict the cursors of other scans.
func TestCursorsOfOtherNodes(t *testing.T) {
	local, _ := testCursors()
	remote, _ := testCursors()
	pos := position{order: &shardOrder{shards: []uint32{1, 0}}, next: 1, start: []byte("k")}
	idleID := local.store(0, pos)
	if !madeBy(idleID)(7) || madeBy(idleID)(8) {
		t.Errorf("cursor %d does not name its node", idleID)
	}
	for range cursorsMax + 1 {
		if got, ok := remote.adopt(local.export(local.store(0, pos)), 2 /* shardCount */); !ok || got.next != 1 || string(got.start) != "k" {
			t.Fatalf("the other node has adopted %+v, %t; want the exported position", got, ok)
		}
	}
	for _, shards := range []int{0, 1, 4} {
		if _, ok := remote.adopt(local.export(idleID), shards); ok {
			t.Errorf("a cursor for 2 shards was adopted in a cluster with %d", shards)
		}
	}
	if _, ok := remote.adopt(local.export(0), 0 /* shardCount */); ok || local.export(idleID) == nil {
		t.Error("an unknown cursor was adopted, or the idle one is gone")
	}
}

package finder

import (
	"net/netip"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// rosterOf returns a roster for a cluster of n nodes, as the node with the index self sees it. The mask active has a
// bit for each node that takes clients.
func rosterOf(n, self, active int, since time.Time) *Roster {
	all := make([]listedNode, n)
	for i := range all {
		all[i].id = raft.NodeID(i + 1)
		all[i].port = i
		if active>>i&1 == 1 {
			all[i].since = since
		}
	}
	return newRoster(all, self)
}

// someSlots returns one slot from each part of each node's home range.
func someSlots(n int) (sample []int) {
	for part := range n * n {
		sample = append(sample, (2*part+1)*slots/(2*n*n))
	}
	return sample
}

// TestNoCommandGoesInACircle checks that no command is redirected twice, even if the nodes have different rosters.
func TestNoCommandGoesInACircle(t *testing.T) {
	const n = 4
	now := time.Now()
	for _, slot := range someSlots(n) {
		var redirects [n][n]bool
		for self := range n {
			for active := 1; active < 1<<n; active++ {
				if to := rosterOf(n, self, active, now).moved(slot, now.Add(-time.Hour)); to != nil {
					redirects[self][to.port] = true
				}
			}
		}
		for from := range n {
			for to := range n {
				if redirects[from][to] && redirects[to] != [n]bool{} {
					t.Errorf("slot %d may go from node %d to node %d, which redirects it again: %v", slot, from, to, redirects[to])
				}
			}
		}
	}
}

// TestOldMapsGetMoved checks that a client gets MOVED if its slot map is from before a node failed or came back, and
// never if its map is current.
func TestOldMapsGetMoved(t *testing.T) {
	now := time.Now()
	for n := 3; n <= 6; n++ {
		for node := range n {
			all := 1<<n - 1
			getsMoved := func(known, current int) bool {
				for _, slot := range someSlots(n) {
					owner := rosterOf(n, 0, known, now).owner(slot)
					if current>>owner&1 == 1 && rosterOf(n, owner, current, now).moved(slot, now.Add(-time.Second)) != nil {
						return true
					}
				}
				return false
			}
			allButOne := all &^ (1 << node)
			if getsMoved(all, all) || getsMoved(allButOne, allButOne) || !getsMoved(all, allButOne) || !getsMoved(allButOne, all) {
				t.Errorf("%d nodes, with and without node %d: MOVED is wrong", n, node)
			}
		}
		for slot := range slots {
			if rosterOf(n, 0, 1<<n-1, now).moved(slot, now) != nil {
				t.Fatalf("a new connection to a whole cluster gets MOVED for slot %d", slot)
			}
		}
	}
}

func TestSlotsAndShardsAreShared(t *testing.T) {
	const n, shards = 5, 16
	for active := 1; active < 1<<n; active++ {
		next := 0
		for _, s := range rosterOf(n, 0, active, time.Now()).ranges() {
			if s.first != next || active>>s.owner&1 == 0 {
				t.Fatalf("active %b: after slot %d comes %+v", active, next-1, s)
			}
			next = s.last + 1
		}
		var reported [shards]int
		for self := range n {
			for from, to := rosterOf(n, self, active, time.Now()).Share(shards); from < to; from++ {
				reported[from]++
			}
		}
		for shard, times := range reported {
			if times != 1 || next != slots {
				t.Fatalf("active %b: %d slots, and %d nodes report shard %d", active, next, times, shard)
			}
		}
	}
}

func TestMastersSpreadAndStay(t *testing.T) {
	before, after := rosterOf(3, 0, 0b111, time.Now()), rosterOf(3, 2, 0b101, time.Now())
	var clients [3]int
	for i := range 900 {
		client := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
		old := before.master(client).port
		next := after.master(client).port
		clients[old]++
		if next == 1 || old != 1 && next != old {
			t.Fatalf("%s goes from node %d to node %d", client, old, next)
		}
	}
	if min(clients[0], clients[1], clients[2]) < 240 {
		t.Errorf("the nodes have %v clients", clients)
	}
}

package finder

import (
	"net/netip"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// topologyOf returns a topology for a cluster of n nodes, as the node with the index self sees it. The mask active has a
// bit for each node that takes clients. Each node's port is its index, so that tests can identify the node by it.
func topologyOf(n, self, active int, since time.Time) *Topology {
	nodes := make([]listedNode, n)
	for i := range nodes {
		nodes[i].id = raft.NodeID(i + 1)
		nodes[i].port = i
		if active>>i&1 == 1 {
			nodes[i].activeSince = since
		}
	}
	return newTopology(nodes, self)
}

// someSlots returns one slot from each part of each node's home range.
func someSlots(n int) (sample []int) {
	for part := range n * n {
		sample = append(sample, (2*part+1)*slotCount/(2*n*n))
	}
	return sample
}

// TestNoCommandGoesInACircle checks that no command is redirected twice, even if the nodes have different topologies.
func TestNoCommandGoesInACircle(t *testing.T) {
	const n = 4
	now := time.Now()
	for _, slot := range someSlots(n) {
		var redirects [n][n]bool
		for self := range n {
			for active := 1; active < 1<<n; active++ {
				if target := topologyOf(n, self, active, now).redirectTarget(slot, now.Add(-time.Hour)); target != nil {
					redirects[self][target.port] = true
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
			allNodesMask := 1<<n - 1
			getsMoved := func(clientMask, currentMask int) bool {
				for _, slot := range someSlots(n) {
					owner := topologyOf(n, 0, clientMask, now).owner(slot)
					if currentMask>>owner&1 == 1 && topologyOf(n, owner, currentMask, now).redirectTarget(slot, now.Add(-time.Second)) != nil {
						return true
					}
				}
				return false
			}
			allButOneMask := allNodesMask &^ (1 << node)
			if getsMoved(allNodesMask, allNodesMask) || getsMoved(allButOneMask, allButOneMask) || !getsMoved(allNodesMask, allButOneMask) || !getsMoved(allButOneMask, allNodesMask) {
				t.Errorf("%d nodes, with and without node %d: want MOVED for an outdated slot map, and only for that", n, node)
			}
		}
		for slot := range slotCount {
			if topologyOf(n, 0, 1<<n-1, now).redirectTarget(slot, now) != nil {
				t.Fatalf("a new connection to a cluster with all nodes up gets MOVED for slot %d", slot)
			}
		}
	}
}

// TestSlotsAndShardsAreDividedAmongActiveNodes checks that each hash slot and each shard belongs to exactly one node,
// for every set of active nodes.
func TestSlotsAndShardsAreDividedAmongActiveNodes(t *testing.T) {
	const n, shards = 5, 16
	for active := 1; active < 1<<n; active++ {
		next := 0
		for _, slotRange := range topologyOf(n, 0, active, time.Now()).ranges() {
			if slotRange.first != next || active>>slotRange.owner&1 == 0 {
				t.Fatalf("active %b: the range after slot %d is %+v, want an adjacent range with an active owner", active, next-1, slotRange)
			}
			next = slotRange.last + 1
		}
		var reported [shards]int
		for self := range n {
			for from, to := topologyOf(n, self, active, time.Now()).OwnRange(shards); from < to; from++ {
				reported[from]++
			}
		}
		for shard, reportCount := range reported {
			if reportCount != 1 || next != slotCount {
				t.Fatalf("active %b: the ranges cover %d slots, and %d nodes report shard %d; want all slots and one node", active, next, reportCount, shard)
			}
		}
	}
}

// TestMastersSpreadAndStay checks that Sentinel clients are spread evenly over the nodes, and that only the clients of
// a failed node get a new master.
func TestMastersSpreadAndStay(t *testing.T) {
	fullTopology, reducedTopology := topologyOf(3, 0, 0b111, time.Now()), topologyOf(3, 2, 0b101, time.Now())
	var clients [3]int
	for i := range 900 {
		client := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
		oldMaster := fullTopology.master(client).port
		newMaster := reducedTopology.master(client).port
		clients[oldMaster]++
		movedNeedlessly := oldMaster != 1 && newMaster != oldMaster
		if newMaster == 1 || movedNeedlessly {
			t.Fatalf("%s goes from node %d to node %d, want only the clients of the failed node 1 to move", client, oldMaster, newMaster)
		}
	}
	if min(clients[0], clients[1], clients[2]) < 240 {
		t.Errorf("the nodes have %v clients, want at least 240 each", clients)
	}
}

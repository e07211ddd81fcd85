package finder

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// slotsMap has four nodes and two shards. Shard 0 has the slots below 8192, and belongs to a group on the nodes 1 to 3.
// Node 4 leads the other shard.
func slotsMap(preferred raft.NodeID) *shardmap.Map {
	m := new(threeNodes).Map()
	m.Nodes = append(m.Nodes, shardmap.Node{ID: 4, RespAddr: "n4:7002"})
	m.Hash, m.Shards = shardmap.Slots, []shardmap.Assignment{{Group: 2}, {Group: 3}}
	m.Groups = []shardmap.Group{
		{ID: 2, Preferred: preferred, Members: []shardmap.Member{{Node: 4, Learner: true}, {Node: 1}, {Node: 2}, {Node: 3}}},
		{ID: 3, Preferred: 4, Members: []shardmap.Member{{Node: 4}}},
	}
	return m
}

// topologyAt returns the topology of a node. Bit i of active says whether the node with the index i takes clients.
func topologyAt(self int, m *shardmap.Map, active uint, old *Topology) *Topology {
	nodes := listNodes(m)
	for i := range nodes {
		if active>>i&1 == 1 {
			nodes[i].activeSince = time.Now()
		}
	}
	r := newTopology(nodes, self)
	var oldLeaders *leaderTable
	if old != nil {
		oldLeaders = old.leaders
	}
	r.setLeaders(newLeaderTable(m, nodes, nodes[self].id, oldLeaders, time.Now()))
	r.inheritLostSlots(old, time.Now())
	return r
}

func TestASlotIsListedAtItsLeader(t *testing.T) {
	for active, want := range map[uint]int{0b1111: 2, 0b1011: 0, 0b1010: 1, 0b1000: 3} {
		if got := topologyAt(0, slotsMap(3), active, nil).owner(8191); got != want {
			t.Errorf("with the active nodes %04b, the owner has the index %d, want %d", active, got, want)
		}
	}
	if ranges := topologyAt(0, slotsMap(3), 0b1111, nil).ranges(); len(ranges) != 2 || ranges[1] != (slotRange{8192, 16383, 3}) {
		t.Errorf("the ranges are %v, want one for each shard", ranges)
	}
}

// Clients ask only the nodes that have slots, so these must cover everything.
func TestOnlyNodesWithSlotsHaveAShare(t *testing.T) {
	for self, want := range [][2]int{{0, 0}, {0, 0}, {0, 5}, {5, 10}} {
		if from, to := topologyAt(self, slotsMap(3), 0b1111, nil).OwnRange(10); [2]int{from, to} != want {
			t.Errorf("the node with the index %d has the range from %d to %d, want %v", self, from, to, want)
		}
	}
}

// Each node has its own idea of who is up.
func TestHintsFormNoCycle(t *testing.T) {
	const nodes = 4
	var redirects [nodes][nodes]bool
	for self := range nodes {
		for active := uint(1); active < 1<<nodes; active++ {
			if owner := topologyAt(self, slotsMap(2), active, nil).leaders.ownerOfSlot(0); owner.precedesSelf {
				redirects[self][owner.index] = true
			}
		}
	}
	if want := [nodes][nodes]bool{{1: true}, {}, {0: true, 1: true}, {0: true, 1: true, 2: true}}; redirects != want {
		t.Errorf("the nodes may redirect as in %v, want %v", redirects, want)
	}
}

func TestALostSlotCountsAsGivenAwayForAWhile(t *testing.T) {
	r := topologyAt(0, slotsMap(2), 0b1111, topologyAt(0, slotsMap(1), 0b1111, nil))
	if !r.HasGivenAway(300, time.Now()) || r.HasGivenAway(9000, time.Now()) || r.HasGivenAway(300, time.Now().Add(lostSlotTime)) {
		t.Error("want only the slot of the former own shard to count as lost, and only for a while")
	}
}

func TestLeadersLendSlotsWhileANodeIsDown(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var r *Topology
		// redirected updates the topology of the leader of shard 0, and counts the slots of that shard that get MOVED.
		redirected := func(active uint) (count int) {
			r = topologyAt(0, slotsMap(1), active, r)
			for slot := range slotCount / 2 {
				addr := new(Redirects).Decide(r, Command{Slot: slot, IsPlain: true}, nil, new(fakeConn)).Addr
				if addr == "" {
					continue
				}
				count++
				if addr != "n3:7004" || r.owner(slot) != 2 || !r.HasGivenAway(slot, time.Now()) {
					t.Fatalf("slot %d is redirected to %s and listed at index %d, want node 3, and a SCAN here", slot, addr, r.owner(slot))
				}
			}
			return count
		}
		before, atFirst := redirected(0b1111), redirected(0b1101)
		time.Sleep(lendAllTime)
		later, after := redirected(0b1101), redirected(0b1111)
		if before != 0 || atFirst != 8192 || later != 51 || after != 0 {
			t.Errorf("%d, %d, %d and %d slots are lent, want none, all, few and none", before, atFirst, later, after)
		}
	})
}

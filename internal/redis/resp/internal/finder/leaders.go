package finder

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file lists each Redis Cluster hash slot at the node that leads its Raft group. There is one exception. Some clients
// refresh their slot map only after a MOVED, so they would call a dead node for ever. Therefore, while a node is down, each
// leader "lends" slots: it lists them at the next node, and replies MOVED for them. At first it lends all, so that even
// clients with few keys notice. After lendAllTime it lends only a few, for clients that were idle. That adds a hop to under
// 1 % of the commands.
//
// The node that borrows a slot must not redirect it back to its leader; see hints.
const (
	lendAllTime = 3 * time.Second
	// The few slots are the first fewSlots of each run of fewSlotsPeriod. That is a prime, because the slots of similar keys
	// often have the same low bits.
	fewSlots       = 3
	fewSlotsPeriod = 509
	// noticeSkew is how much later than this node another may notice a failure.
	noticeSkew = 2 * time.Second
)

// lending says which slots the leaders lend.
type lending uint8

const (
	lendsNone lending = iota
	lendsAll
	lendsFew
)

func isAmongFew(slot int) bool { return slot%fewSlotsPeriod < fewSlots }

func (l lending) includes(slot int) bool { return l == lendsAll || (l == lendsFew && isAmongFew(slot)) }

// leaderTable assigns slots to the nodes that should lead their groups. Only a cluster with the hash shardmap.Slots has
// one. It follows the shard map instead of elections, because all nodes must come to the same result: each reports only
// the keys of its own slots. The planner moves the leaderships to the same nodes.
type leaderTable struct {
	sharding shardmap.Sharding
	// shards is indexed by shard.
	shards []shardOwner
	// activeCount counts the nodes that take clients, and lastFailure is when that number last fell.
	activeCount int
	lastFailure time.Time
	lending     lending
	// turns passes from one table to the next.
	turns *turns
}

// shardOwner is the node to which clients send the commands for a shard.
type shardOwner struct {
	// node is 0 if no member of the shard's group takes clients. Otherwise index is its position in Topology.nodes.
	node  raft.NodeID
	index int
	// precedesSelf is true if the owner comes before this node among the group's candidates. Redirects only go in that
	// direction, so they form no cycle if nodes disagree about who is up.
	precedesSelf bool
	// since is when the node became the owner.
	since time.Time
}

// newLeaderTable returns the table for a map, or nil if the cluster has another hash. The argument old is the previous
// table, and may be nil.
func newLeaderTable(m *shardmap.Map, nodes []listedNode, self raft.NodeID, old *leaderTable, now time.Time) *leaderTable {
	if m.Hash != shardmap.Slots {
		return nil
	}
	activeIndex := make(map[raft.NodeID]int, len(nodes))
	for i := range nodes {
		if nodes[i].takesClients() {
			activeIndex[nodes[i].id] = i
		}
	}
	owners := make(map[raft.GroupID]shardOwner, len(m.Groups))
	for _, g := range m.Groups {
		owners[g.ID] = ownerOf(g, activeIndex, self)
	}
	t := &leaderTable{sharding: m.Sharding(), shards: make([]shardOwner, len(m.Shards)), activeCount: len(activeIndex)}
	if old == nil {
		t.turns = new(turns)
	} else {
		t.turns = old.turns
		t.lastFailure = old.lastFailure
		if t.activeCount < old.activeCount {
			t.lastFailure = now
		}
	}
	switch {
	case t.activeCount == len(nodes):
	case now.Sub(t.lastFailure) < lendAllTime:
		t.lending = lendsAll
	default:
		t.lending = lendsFew
	}
	for shard, assignment := range m.Shards {
		owner := owners[assignment.Group]
		owner.since = now
		if old != nil && old.shards[shard].node == owner.node {
			owner.since = old.shards[shard].since
		}
		t.shards[shard] = owner
	}
	return t
}

// ownerOf chooses the first of a group's candidates that takes clients: the preferred leader, or else a voter.
func ownerOf(g shardmap.Group, activeIndex map[raft.NodeID]int, self raft.NodeID) shardOwner {
	candidates := []raft.NodeID{g.Preferred}
	for _, member := range g.Members {
		if !member.Learner {
			candidates = append(candidates, member.Node)
		}
	}
	for rank, node := range candidates {
		if index, isActive := activeIndex[node]; isActive {
			return shardOwner{node: node, index: index, precedesSelf: !slices.Contains(candidates[:rank+1], self)}
		}
	}
	return shardOwner{}
}

// equal reports whether two tables are the same. Either may be nil.
func (t *leaderTable) equal(other *leaderTable) bool {
	if t == nil || other == nil {
		return t == other
	}
	return t.lending == other.lending && slices.Equal(t.shards, other.shards)
}

// ownerOfSlot returns the owner of a slot. Its node is 0 if there is none, or if t is nil.
func (t *leaderTable) ownerOfSlot(slot int) shardOwner {
	if t == nil {
		return shardOwner{}
	}
	return t.shards[t.sharding.ShardOfSlot(slot)]
}

// listedAt returns the index of the node at which a slot is listed, given that of its leader.
func (r *Topology) listedAt(slot, leader int) int {
	if !r.leaders.lending.includes(slot) {
		return leader
	}
	return r.nextActive(leader)
}

// nextActive returns the index of the active node that follows an active node.
func (r *Topology) nextActive(index int) int {
	return r.active[(slices.Index(r.active, index)+1)%len(r.active)]
}

// borrower returns the node to which this node has lent a slot, or nil.
func (r *Topology) borrower(slot int) *listedNode {
	if owner := r.leaders.ownerOfSlot(slot); owner.node == 0 || owner.index != r.self || r.Owns(slot) {
		return nil
	}
	return &r.nodes[r.owner(slot)]
}

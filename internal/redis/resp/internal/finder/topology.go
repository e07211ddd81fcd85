package finder

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/raft"
)

// PortOffset is added to a node's Redis port number to get its finder port number.
const PortOffset = 2

// listedNode is a node as it is advertised to clients.
type listedNode struct {
	id    raft.NodeID
	runID string
	host  string
	// port is the node's Redis port.
	port int
	// activeSince is when the node began to accept clients, or zero if it accepts none.
	activeSince time.Time
}

func (m *listedNode) takesClients() bool { return !m.activeSince.IsZero() }
func (m *listedNode) finderPort() int    { return m.port + PortOffset }

// finderAddr returns the address of the finder port. As in Redis, an IPv6 address has no brackets.
func (m *listedNode) finderAddr() string { return m.host + ":" + strconv.Itoa(m.finderPort()) }

// Topology is an immutable list of the nodes to which clients are sent. It assigns hash slots for clients of Redis Cluster,
// and a master for those of Sentinel. Any node can run any command, so it does no harm if nodes have different topologies.
type Topology struct {
	// nodes lists the nodes, sorted by ID.
	nodes []listedNode
	// active holds the indexes of the nodes that accept clients. It is never empty.
	active []int
	// owners holds the indexes of the nodes that have slots.
	owners []int
	// self is the index of this node.
	self int

	// masterName is the only master name that Sentinel clients can ask for.
	masterName string
	// leaders is nil unless the cluster's hash lets each slot be listed at the leader of its Raft group.
	leaders *leaderTable
	lost    *lostSlots
}

// OwnAddr returns the address of this node's finder port.
func (r *Topology) OwnAddr() string { return r.nodes[r.self].finderAddr() }

func newTopology(nodes []listedNode, self int) *Topology {
	r := &Topology{nodes: nodes, self: self}
	for i := range nodes {
		if nodes[i].takesClients() {
			r.active = append(r.active, i)
		}
	}
	r.owners = r.active
	return r
}

// setLeaders completes a new topology. The table may be nil. Otherwise a node that leads no group has no slots.
func (r *Topology) setLeaders(t *leaderTable) {
	r.leaders = t
	if t == nil {
		return
	}
	r.owners = nil
	for _, s := range r.ranges() {
		r.owners = append(r.owners, s.owner)
	}
	slices.Sort(r.owners)
	r.owners = slices.Compact(r.owners)
}

// master chooses the node for a Sentinel client by rendezvous hashing of the client's address. So all nodes choose the
// same master, and only the clients of a failed node move.
func (r *Topology) master(client netip.Addr) *listedNode {
	var best *listedNode
	highest := uint64(0)
	for _, i := range r.active {
		if hash := xxhash.Sum64(binary.BigEndian.AppendUint64(client.AsSlice(), uint64(r.nodes[i].id))); best == nil || hash > highest {
			best, highest = &r.nodes[i], hash
		}
	}
	return best
}

// OwnRange returns this node's range when a number of items, such as shards, is divided among the nodes that have slots.
// It is for clients that add up the replies of all nodes.
func (r *Topology) OwnRange(items int) (from, to int) {
	i := slices.Index(r.owners, r.self)
	if i < 0 {
		return 0, 0
	}
	return i * items / len(r.owners), (i + 1) * items / len(r.owners)
}

// Unless Topology.leaders names a node, hash slots are unrelated to shards and only spread clients evenly. With n nodes, each node is the "home" of 1/n of
// the slots. Each home range is divided again into n parts, one associated with each node.
//
// Many clients refresh their slot map only after a MOVED, and the parts exist to trigger one. While node X is down,
// each home reassigns its part for X to the next active node, and replies MOVED for it. When X is back, the other nodes
// reply MOVED for X's own part of X's home range. No other slots are redirected, and X never redirects that part. So
// redirects cannot form a cycle, even if the topologies differ.
const slotCount = hashslot.Count

// locate returns the indexes of a slot's home node and of the node with which the slot's part is associated.
func (r *Topology) locate(slot int) (home, partNode int) {
	n := len(r.nodes)
	part := slot * n * n / slotCount
	return part / n, part % n
}

// owner returns the index of the node to which clients are told to send a slot's commands.
func (r *Topology) owner(slot int) int {
	if leader := r.leaders.ownerOfSlot(slot); leader.node != 0 {
		return r.listedAt(slot, leader.index)
	}
	home, partNode := r.locate(slot)
	i := slices.Index(r.active, home)
	switch {
	case i < 0:
		return r.active[(home+partNode)%len(r.active)]
	case !r.nodes[partNode].takesClients():
		return r.active[(i+1)%len(r.active)]
	}
	return home
}

// Owns reports whether clients are told to send a slot's commands to this node.
func (r *Topology) Owns(slot int) bool { return r.owner(slot) == r.self }

// HasSameOwner reports whether two topologies assign a slot to the same node.
func (r *Topology) HasSameOwner(other *Topology, slot int) bool {
	return r.nodes[r.owner(slot)].id == other.nodes[other.owner(slot)].id
}

// redirectTarget returns the node to which a slot is redirected because some node has failed or returned, or nil.
// connectedAt is when the client's connection began.
func (r *Topology) redirectTarget(slot int, connectedAt time.Time) *listedNode {
	if r.leaders != nil {
		return r.borrower(slot)
	}
	home, partNode := r.locate(slot)
	owner := r.owner(slot)
	gaveAway := home == r.self && partNode != home
	returned := home == partNode && owner == home && connectedAt.Before(r.nodes[home].activeSince)
	if owner != r.self && (gaveAway || returned) {
		return &r.nodes[owner]
	}
	return nil
}

// slotRange is the slots from first through last, and their owner.
type slotRange struct{ first, last, owner int }

func (r *Topology) ranges() (ranges []slotRange) {
	for slot := range slotCount {
		if owner, n := r.owner(slot), len(ranges); n > 0 && ranges[n-1].owner == owner {
			ranges[n-1].last = slot
		} else {
			ranges = append(ranges, slotRange{slot, slot, owner})
		}
	}
	return ranges
}

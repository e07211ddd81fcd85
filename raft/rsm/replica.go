package rsm

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

const (
	// membersMax is the largest number of members that package raft allows in a group.
	membersMax = 32

	// The parts of a replica id; see the package comment.
	hashShift  = 16
	hashMask   = 1<<24 - 1
	epochShift = 40
	epochMax   = 1<<24 - 1
)

// founders are the first members of a group.
type founders struct {
	// nodes is sorted in ascending order.
	nodes []raft.NodeID
	hash  uint32
}

func newFounders(nodes []raft.NodeID) (founders, error) {
	if len(nodes) == 0 || len(nodes) > membersMax {
		return founders{}, fmt.Errorf("it has %d founders, want 1 to %d", len(nodes), membersMax)
	}
	nodes = slices.Sorted(slices.Values(nodes))
	hash := fnv.New32a()
	for i, node := range nodes {
		if err := checkNode(node); err != nil {
			return founders{}, err
		}
		if i > 0 && node == nodes[i-1] {
			return founders{}, fmt.Errorf("node %d is a founder twice", node)
		}
		hash.Write(binary.BigEndian.AppendUint16(nil, uint16(node)))
	}
	return founders{nodes, hash.Sum32() & hashMask}, nil
}

// member returns the member that is added on a node in the given epoch. Its replica ID is higher than those of all
// earlier epochs.
func (f founders) member(epoch uint64, node raft.NodeID) raft.Member {
	id := epoch<<epochShift | uint64(f.hash)<<hashShift | uint64(node)
	return raft.Member{Replica: raft.ReplicaID(id), Node: node}
}

// owns reports whether a replica ID belongs to this list of founders and to the given node.
func (f founders) owns(replica raft.ReplicaID, node raft.NodeID) bool {
	return epochOf(replica) > 0 && f.member(epochOf(replica), node).Replica == replica
}

// epochOf returns the epoch of the membership that has added a replica.
func epochOf(replica raft.ReplicaID) uint64 { return uint64(replica) >> epochShift }

func (f founders) membership() raft.Membership {
	m := raft.Membership{Epoch: 1}
	for _, node := range f.nodes {
		m.Voters = append(m.Voters, f.member(1 /* epoch */, node))
	}
	return m
}

// localState is an immutable snapshot of this node's replica ID and leader for a group.
type localState struct {
	// replica is 0 if this node has no replica.
	replica raft.ReplicaID
	// leader is the leader known to the replica, or 0.
	leader raft.NodeID
	// changed is closed when this value is replaced.
	changed chan struct{}
}

func (g *Group) key(replica raft.ReplicaID) raft.ReplicaKey {
	return raft.ReplicaKey{Group: g.id, Replica: replica}
}

// setReplica publishes a new replica ID, or 0 for none. The caller must hold g.replacing.
func (g *Group) setReplica(replica raft.ReplicaID) {
	close(g.local.Swap(&localState{replica: replica, changed: make(chan struct{})}).changed)
}

// leaderChanged records the new leader of a group, and wakes the calls that wait for one. It is
// multiraft.Options.OnLeader.
func (h *Host) leaderChanged(c multiraft.LeaderChange) {
	g, ok := h.find(c.Group)
	if !ok {
		return
	}
	oldState := g.local.Load()
	newState := &localState{replica: c.Replica, leader: c.Leader.Node, changed: make(chan struct{})}
	// Ignore the change if the replica is being removed.
	if oldState.replica == c.Replica && g.local.CompareAndSwap(oldState, newState) {
		close(oldState.changed)
	}
	if newState.leader != 0 && !g.health.unconfirmed.Load() {
		g.health.founderMismatch.Store(nil)
	}
}

// replicaRemoved starts deleting a replica that its group has removed. It is multiraft.Options.OnRemoved.
func (h *Host) replicaRemoved(key raft.ReplicaKey) {
	if g, ok := h.find(key.Group); ok {
		h.lifetime.spawn(func() { g.retire(key.Replica) })
	}
}

// resume starts the replica found on disk, or creates one if this node is a founder. The caller must hold g.replacing.
func (g *Group) resume() error {
	if g.hasDeletedID() { // The decision has arrived while the group was being opened.
		return ErrDeleted
	}
	self := g.host.options.Self
	if replica, ok := g.host.recordedReplicas[g.id]; ok {
		if !g.founders.owns(replica, self) {
			return g.correctFounders(replica)
		}
		return g.start(replica, raft.Membership{})
	}
	if !slices.Contains(g.founders.nodes, self) {
		return nil
	}
	if g.host.stores.log.Highest(g.id) != 0 {
		// The node once had a replica and has left the group. It must not found the group again.
		return nil
	}
	return g.start(g.founders.member(1 /* epoch */, self).Replica, g.founders.membership())
}

// start starts a replica. The caller must hold g.replacing.
func (g *Group) start(replica raft.ReplicaID, firstMembership raft.Membership) error {
	g.health.unconfirmed.Store(g.needsConfirmation(replica))
	// Publish the replica first, because it may learn of a leader before Start returns.
	g.setReplica(replica)
	err := g.host.raft.Start(multiraft.ReplicaSpec{
		Group: g.id, Replica: replica, First: firstMembership, Lazy: true, HaltOnDamage: true, Isolated: true,
		NewStateMachine: func(*statestore.Replica) multiraft.StateMachine {
			return &machine{apply: g.apply, onCommitted: func(p phase) { g.onCommitted(replica, p) }}
		},
	})
	if err != nil {
		g.setReplica(0)
	}
	return err
}

// join starts an empty replica that the group has added. A node has at most one replica of a group, so an older local
// replica must have missed its own removal, and is deleted.
func (g *Group) join(replica raft.ReplicaID) error {
	g.replacing.Lock()
	defer g.replacing.Unlock()
	if g.local.Load().replica >= replica {
		return nil
	}
	if err := g.checkJoin(replica); err != nil {
		return err
	}
	if err := g.remove(); err != nil {
		return err
	}
	return g.start(replica, raft.Membership{})
}

// retire deletes a replica that the group has removed, if it is still here.
func (g *Group) retire(replica raft.ReplicaID) {
	g.replacing.Lock()
	defer g.replacing.Unlock()
	if g.local.Load().replica != replica {
		return
	}
	if err := g.remove(); err != nil {
		g.host.lifetime.fail(err)
	}
}

// remove deletes the replica, if there is one. The caller must hold g.replacing.
func (g *Group) remove() error {
	replica := cmp.Or(g.local.Load().replica, g.wrongFoundersReplica)
	g.wrongFoundersReplica = 0
	if replica == 0 {
		return nil
	}
	g.setReplica(0)
	return g.host.raft.Remove(g.key(replica))
}

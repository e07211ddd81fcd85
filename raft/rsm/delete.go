package rsm

import (
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// Delete permanently deletes the group and its data at all nodes. Any node may call it, and it needs a
// majority. Nodes that are down delete their replicas when they are back. Afterwards the group's methods
// and [Host.Group] return [ErrDeleted], so a new group needs a new id.
//
// Delete does nothing if the group is already deleted. After [ErrUnknownOutcome], call it again.
func (g *Group) Delete(ctx context.Context) error {
	_, err := g.propose(ctx, controlVersion, phase{stage: stageDeleted}.encode())
	if err != nil && !errors.Is(err, ErrDeleted) {
		return fmt.Errorf("rsm: delete group %d: %w", g.id, err)
	}
	// The deletion is committed. Waiting only makes sure that this host no longer lists the group.
	for retry := g.retries(ctx); !g.fate().isDeleted && retry.checkEnded(nil) == nil; {
		retry.pause(nil)
	}
	return nil
}

// hasDeletedID reports whether a deletion forbids opening the group. If conflicting founder lists have created two
// groups with the same ID, deleting one does not affect the existing replicas of the other.
func (g *Group) hasDeletedID() bool {
	h := g.host
	if g.fate().isDeleted {
		return true
	}
	return h.ledger.hasDeleted(g.id) && !g.founders.owns(h.recordedReplicas[g.id], h.options.Self)
}

// onCommitted is called by a replica's state machine when its changes are visible, and after a start.
func (g *Group) onCommitted(replica raft.ReplicaID, currentPhase phase) {
	g.applied.fire()
	if currentPhase.stage == stageDeleted {
		g.host.lifetime.spawn(func() { g.recordDeletion(replica) })
	}
}

// recordDeletion records that a replica has applied the group's deletion. It writes to the ledger, the file of deletions and
// recoveries that nodes forward to each other. The other members learn of the deletion that way, because the leader may
// delete itself before it has announced the commit.
func (g *Group) recordDeletion(replica raft.ReplicaID) {
	applied, _, m, err := g.host.stores.states.Replica(g.key(replica)).Applied()
	if err == nil && applied > 0 {
		err = g.host.ledger.add(decision{group: g.name(), floor: m.Floor})
	}
	if err != nil {
		g.host.lifetime.fail(err)
	}
}

// removeDeleted deletes the replicas of deleted groups, whether or not the application has opened them.
func (h *Host) removeDeleted() error {
	for _, value := range h.groups.Range {
		if g := value.(*Group); g.fate().isDeleted {
			if err := g.forget(); err != nil {
				return err
			}
		}
	}
	for _, record := range h.raft.Recorded() {
		if h.ledger.fate(nameOf(record.ID)).isDeleted && !h.isOpen(record.ID.Group) {
			if err := h.raft.Remove(record.ID); err != nil {
				return err
			}
		}
	}
	return nil
}

func (h *Host) isOpen(id raft.GroupID) bool {
	_, isOpen := h.find(id)
	return isOpen
}

// forget deletes the replica of a deleted group, and takes the group out of the host.
func (g *Group) forget() error {
	g.replacing.Lock()
	defer g.replacing.Unlock()
	defer g.host.groups.CompareAndDelete(g.id, g)
	return g.remove()
}

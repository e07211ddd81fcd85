package rsm

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
)

// This file stops replicas from serving (fences them) after their group was deleted, or recovered from another replica, the
// survivor. Each such event is a decision, which all nodes store in a file, the ledger. A recovery excludes all replica IDs
// below its floor, except the survivor's.

var (
	errSplit = errors.New("the group was recovered at two nodes that did not know of each other: " +
		"recover it again at the node whose data you want to keep")
	errExcluded         = fmt.Errorf("%w: the group was recovered without its replica", ErrNotMember)
	errUnfinished       = errors.New("the recovery at this node is not finished: if it was interrupted, repeat it")
	errSyncingDecisions = errors.New("the node has just started, and is asking the others whether the group was recovered")
)

// passedChecks remembers the checks that a group has passed at this node, so that they are not repeated for each
// request.
type passedChecks struct {
	// decisionsFetched is true once the host has finished fetching decisions after its start; see decisionSync.
	decisionsFetched atomic.Bool
	// floor identifies the latest recovery that this node has applied as the survivor. It is that recovery's
	// raft.Membership.Floor.
	floor atomic.Uint64
}

// fate returns what the recorded recoveries and deletions mean for this group.
func (g *Group) fate() fate { return g.host.ledger.fate(g.name()) }

// refusal returns an error if no replica of the group may serve.
func (f fate) refusal() error {
	switch {
	case f.isDeleted:
		return ErrDeleted
	case f.isSplit:
		return errSplit
	}
	return nil
}

// checkNotFenced returns why a recorded recovery or deletion forbids a replica to serve, or nil. Such a replica is
// called fenced. It keeps its data until a leader of the recovered group is found, because it may be the last copy.
func (g *Group) checkNotFenced(replica raft.ReplicaID) error {
	switch f := g.fate(); {
	case f.refusal() != nil:
		return f.refusal()
	case replica == 0 || replica >= f.latest.floor:
		return nil
	case replica != f.latest.survivor:
		return errExcluded
	case !g.hasApplied(f.latest):
		return errUnfinished
	}
	return nil
}

// hasApplied reports whether the surviving replica has applied its recovery. That is not the case after a crash in
// Recover, or if the directory was restored from an earlier copy.
func (g *Group) hasApplied(recovery decision) bool {
	if g.passedChecks.floor.Load() == uint64(recovery.floor) {
		return true
	}
	if g.host.lifetime.enter() != nil {
		return false
	}
	defer g.host.lifetime.leave()
	_, _, m, err := g.host.stores.states.Replica(g.key(recovery.survivor)).Applied()
	if err != nil || m.Floor != recovery.floor {
		return false
	}
	g.passedChecks.floor.Store(uint64(m.Floor))
	return true
}

// checkMayServe returns why the replica must not take commands or serve reads now, or nil.
func (g *Group) checkMayServe(state *localState) error {
	if err := g.checkReady(); err != nil {
		return err
	}
	switch {
	case g.passedChecks.decisionsFetched.Load():
	case state.leader == 0:
		// The replica may still be starting, so the host does not know yet whose decisions it needs.
		return cmp.Or(g.checkNotFenced(state.replica), errNoLeader)
	case !g.host.decisionsSynced():
		return cmp.Or(g.checkNotFenced(state.replica), errSyncingDecisions)
	default:
		g.passedChecks.decisionsFetched.Store(true)
	}
	return g.checkNotFenced(state.replica)
}

// isCurrent reports whether a membership belongs to the only history of the group that may continue.
func (g *Group) isCurrent(m raft.Membership) bool {
	f := g.fate()
	return !f.isSplit && m.Floor == f.latest.floor
}

// checkJoin returns an error if a recovery has excluded the replica ID with which this node is asked to join, or if no
// replica of the group may serve. Such a request must be refused, because joining replaces the local replica.
func (g *Group) checkJoin(replica raft.ReplicaID) error {
	f := g.fate()
	if replica < f.latest.floor {
		return errExcluded
	}
	return f.refusal()
}

// enforceDecisions acts on new decisions until the host ends. It first finishes the deletions that a crash has interrupted.
func (h *Host) enforceDecisions() {
	for seenCount := 0; ; {
		decisions, ledgerGrown := h.ledger.decisionsAfter(seenCount)
		seenCount += len(decisions)
		for _, d := range decisions {
			if g, isOpen := h.find(d.group.id); isOpen && g.name() == d.group {
				g.announceFence()
			}
		}
		if err := h.removeDeleted(); err != nil {
			h.lifetime.fail(err)
		}
		select {
		case <-ledgerGrown:
		case <-h.Done():
			return
		}
	}
}

// announceFence wakes the calls that wait for the local replica if it has been fenced.
func (g *Group) announceFence() {
	oldState := g.local.Load()
	err := g.checkNotFenced(oldState.replica)
	if err == nil {
		return
	}
	if err == errSplit || err == errExcluded {
		g.host.options.Logger.Warn("the replica on this node no longer serves", "group", g.id, "reason", err)
	}
	newState := *oldState
	newState.changed = make(chan struct{})
	// If the swap fails, another goroutine has just woken the calls.
	if g.local.CompareAndSwap(oldState, &newState) {
		close(oldState.changed)
	}
}

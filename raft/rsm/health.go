package rsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// health records the problems of a group that this package detects.
type health struct {
	// founderMismatch is set if another node has opened the group with other founders.
	founderMismatch atomic.Pointer[error]
	// unconfirmed is true while this node is the only founder of a new group, and has not made sure that the other
	// nodes agree with that.
	unconfirmed atomic.Bool
	// inquiring is true while a goroutine asks other nodes for their founders.
	inquiring atomic.Bool
	// suspect is true if the replica has lost log entries, as of the latest periodic check; see Host.upkeep.
	suspect atomic.Bool
	// disputed is true if the latest comparison at this node has found replicas that differ, and no majority agrees.
	disputed atomic.Bool
}

var (
	errDamaged  = errors.New("its replica here is damaged or differs from the others, and waits for a repair")
	errDisputed = errors.New("its replicas differ, and no majority says which is right: remove the wrong members, and add them again")
	errReusedID = errors.New("a group with this id was deleted: a new group needs a new id")
	errSuspect  = errors.New("this node has lost log entries, and does not vote until a leader has caught it up")
)

// Err returns what is wrong with the group at this node, or nil. It asks no other node. The error may go away, and other
// groups are not affected. It reports
//
//   - a replica that has halted at [ErrUnknownCommand], or whose ApplyFunc has not returned for five seconds;
//   - a replica that waits for a repair;
//   - at the leader, replicas whose states differ, if no majority has the same state;
//   - a mistake that may keep the group from electing a leader, such as differing lists of founders, or nodes of another cluster;
//   - a running member that this node cannot work with, even if the others have a leader;
//   - a replica that a recovery has excluded, and a group that was deleted;
//   - the error of [Host.Err].
//
// An election, or members that are down, do not count as errors. [Group.Status] shows those.
func (g *Group) Err() error {
	h := g.host
	if err := h.lifetime.enter(); err != nil {
		return err
	}
	defer h.lifetime.leave()
	state := g.local.Load()
	err := cmp.Or(h.Err(), g.checkNotFenced(state.replica), h.raft.Suspended(g.id))
	switch {
	case err != nil:
	case state.replica != 0 && h.stores.states.Replica(g.key(state.replica)).Damaged():
		err = errDamaged
	case state.leader == h.options.Self && g.health.disputed.Load():
		err = errDisputed
	case state.replica != 0 && !g.reachesLeader(), g.health.unconfirmed.Load():
		err = g.findMistake()
	case state.replica != 0:
		err = g.checkMembersAdmitted()
	}
	if err != nil {
		return fmt.Errorf("rsm: group %d: %w", g.id, err)
	}
	return nil
}

// checkMembersAdmitted returns why this node cannot work with a member, or nil. This matters even if the group has a
// leader, because the refused member may be the one with the right data.
func (g *Group) checkMembersAdmitted() error {
	for _, node := range g.host.raft.Partners() {
		// Call Status last, because it has to wait for the group's worker.
		if s, _ := g.host.peers.statusOf(node); s.isRefused() && slices.Contains(g.Status().Members, node) {
			return fmt.Errorf("node %d: %w", node, s.lastErr)
		}
	}
	return nil
}

// reachesLeader reports whether the replica knows a leader, and can send requests to it.
func (g *Group) reachesLeader() bool {
	leader := g.local.Load().leader
	return leader == g.host.options.Self || g.host.peers.stream(leader) != nil
}

// findMistake returns a known configuration or data problem that may explain why the group has no leader, or nil.
func (g *Group) findMistake() error {
	if reason := g.health.founderMismatch.Load(); reason != nil {
		return *reason
	}
	for node := range g.candidates() {
		if s, _ := g.host.peers.statusOf(node); s.isRefused() || errors.Is(s.lastErr, errIsTwin) {
			return fmt.Errorf("node %d: %w", node, s.lastErr)
		}
	}
	if g.health.suspect.Load() {
		return errSuspect
	}
	if g.host.ledger.hasDeleted(g.id) {
		return errReusedID
	}
	return nil
}

// explain adds the likely root cause, if one is known, to the error of a failed call.
func (g *Group) explain(reason error) error {
	cause := g.host.raft.Suspended(g.id)
	if cause == nil && (!g.reachesLeader() || g.checkReady() != nil) {
		cause = cmp.Or(g.findMistake(), g.checkReachable())
	}
	if cause == nil {
		return reason
	}
	return fmt.Errorf("%w (%v)", reason, cause)
}

// checkReachable returns why a node that may lead cannot be reached, or nil.
func (g *Group) checkReachable() error {
	for node := range g.candidates() {
		s, known := g.host.peers.statusOf(node)
		if s.lastErr != nil {
			return fmt.Errorf("node %d: %w", node, s.lastErr)
		}
		if !known && node != g.host.options.Self {
			return fmt.Errorf("the address of node %d is unknown", node)
		}
	}
	return nil
}

// checkReady returns an error while the replica must not serve yet, even if it is the leader.
func (g *Group) checkReady() error {
	switch {
	case g.host.peers.isStarting():
		return errStarting
	case g.health.unconfirmed.Load():
		g.inquire()
		return errUnconfirmed
	}
	return nil
}

// checkNotHalted returns an error if the replica applies nothing until the program is started again.
func (g *Group) checkNotHalted() error {
	if err := g.host.raft.Suspended(g.id); errors.Is(err, multiraft.ErrSuspend) {
		return err
	}
	return nil
}

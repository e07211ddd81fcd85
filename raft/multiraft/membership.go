package multiraft

import (
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// jointChange is a ChangeMembership call that waits for the end of its joint phase, in which both the old and the new
// voters must agree. The leader leaves that phase automatically.
type jointChange struct {
	// epoch is the epoch of the joint membership.
	epoch uint64
	since time.Time
	done  func(error)
}

// jointChanges lists the changes of one replica that are in their joint phase.
type jointChanges []jointChange

// ChangeMembership replaces the voters and learners of a group, if its leader is on this node. It
// goes through a joint phase if necessary. epoch is the epoch of the membership for which the
// change was planned. If the group has a newer one, the error is an *EpochError. done is called
// with nil when the change is complete and applied here. After ErrUnknown the change may still
// happen. The rules for the callback are the same as in Propose.
func (h *Host) ChangeMembership(g raft.GroupID, epoch uint64, voters, learners []raft.Member, done func(error)) {
	r, ok := h.find(g)
	if !ok {
		done(ErrNoGroup)
		return
	}
	r.worker.inbox.callOr(func() { r.proposeMembership(epoch, voters, learners, done) }, func() { done(ErrStopped) })
}

func (r *replica) proposeMembership(epoch uint64, voters, learners []raft.Member, done func(error)) {
	switch current := r.core.Membership().Epoch; {
	case r.phase == gone:
		done(ErrStopped)
		return
	case r.core.Role() != raft.Leader || r.phase == frozen:
		done(r.notLeader())
		return
	case current != epoch:
		done(&EpochError{Group: r.key.Group, Asked: epoch, Have: current})
		return
	}
	if r.group().LosesHealthyVoters(voters) {
		done(fmt.Errorf("%w: all voters that would remain in group %d are damaged or do not answer", raft.ErrNotCaughtUp, r.key.Group))
		return
	}
	if err := checkRecoveryIsApplied(r.core.Membership(), r.state); err != nil {
		done(err)
		return
	}
	index, term, err := r.core.ProposeMembership(voters, learners)
	if errors.Is(err, raft.ErrNotLeader) {
		err = r.notLeader()
	}
	if err != nil {
		done(err)
		return
	}
	r.idleTicks = 0
	w := r.worker
	onResult := func(res Result) { w.changeApplied(r, res, done) }
	r.outcomes.add(index, term, []proposal{{r: r, done: onResult}}, w.now)
	w.touch(r)
}

// changeApplied receives the result of a membership change's entry, usually from the applier. If the entry begins a
// joint phase, the call to done waits until that phase has ended.
func (w *worker) changeApplied(r *replica, res Result, done func(error)) {
	m, ok := res.Value.(raft.Membership)
	if res.Err != nil || !ok || !m.Joint() {
		done(res.Err)
		return
	}
	change := jointChange{epoch: m.Epoch, since: w.h.now(), done: done}
	w.inbox.callOr(func() { r.changes = append(r.changes, change) }, func() { done(ErrUnknown) })
}

// membershipApplied handles a membership that the replica has applied: a joint phase may have
// ended, or the replica itself may have been removed.
func (r *replica) membershipApplied(m raft.Membership) {
	if r.phase == gone {
		return
	}
	if !m.Joint() {
		r.changes.answer(nil, func(c jointChange) bool { return m.Epoch > c.epoch })
	}
	h := r.worker.h
	_, isMember := m.Member(r.key.Replica)
	if r.wasMember && !isMember {
		h.log.Info("replica is no longer a member of its group", "group", r.key.Group, "replica", r.key.Replica, "epoch", m.Epoch)
		if h.opts.OnRemoved != nil {
			h.opts.OnRemoved(r.key)
		}
	}
	r.wasMember = isMember
	h.log.Info("group has a new membership", "group", r.key.Group, "replica", r.key.Replica, "epoch", m.Epoch,
		"voters", len(m.Voters), "outgoing", len(m.Outgoing), "learners", len(m.Learners))
}

// answer completes the changes for which the function match returns true, with the given error. Even if that is
// ErrUnknown, the group still leaves the joint phase when it can.
func (cs *jointChanges) answer(err error, match func(jointChange) bool) {
	kept := (*cs)[:0]
	for _, c := range *cs {
		if match(c) {
			c.done(err)
		} else {
			kept = append(kept, c)
		}
	}
	clear((*cs)[len(kept):])
	*cs = kept
}

// Recover makes the replica on this node the only voter of its group. The new membership gets the given epoch, and the
// group then ignores lost replicas whose IDs are below floor; see raft.Raft.Recover. Recover returns before the change
// is durable, and OnLeader reports when the replica has become leader. A damaged replica keeps all records that it can
// read, even wrong ones; see ReplicaSpec.Dispensable.
func (h *Host) Recover(key raft.ReplicaKey, epoch uint64, floor raft.ReplicaID) error {
	r, ok := h.find(key.Group)
	if !ok || r.key != key {
		return ErrNoGroup
	}
	err := ErrStopped
	r.worker.run(func() {
		switch {
		case r.phase == gone:
		case r.phase == frozen:
			err = raft.ErrMembershipPending
		default:
			r.idleTicks = 0
			err = r.core.Recover(epoch, floor)
			if err == nil {
				r.worker.h.log.Warn("recovering the group from this replica alone", "group", key.Group, "replica", key.Replica, "epoch", epoch)
				r.beginAcceptingDamage()
			}
			r.worker.touch(r)
		}
	})
	return err
}

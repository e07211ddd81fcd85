package multiraft

import (
	"errors"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// errIndispensable means that a recovered replica has unreadable records that it must not delete.
var errIndispensable = errors.New("the state machine cannot do without the unreadable records")

// isEssential reports whether the records in a range are essential to the state machine.
func (s *ReplicaSpec) isEssential(keys statestore.KeyRange) bool {
	return s.Dispensable == nil || !s.Dispensable(keys)
}

// beginAcceptingDamage schedules acceptDamage as the next repair attempt of a damaged replica. It is called in a recovery,
// which restarts a group that has lost its majority from this replica alone, the survivor. Once unreadable records have been
// deleted, replaying the log would no longer reproduce the state. So this method also compacts away the first log entry,
// which forces new members to start from a snapshot.
func (r *replica) beginAcceptingDamage() {
	h := r.worker.h
	if !r.state.Damaged() || h.opts.Go == nil || slices.ContainsFunc(r.state.Unreadable(), r.spec.isEssential) {
		return
	}
	if durable, err := r.state.DurableApplied(); err == nil && durable > 0 {
		h.opts.Log.Compact(r.key, 1)
	}
	r.repair.schedule.Recovered(r.core.Status().Last)
}

// acceptDamage declares the survivor of a recovery undamaged, because no other replica is left to repair it. The
// survivor keeps its values even if a comparison has found that they differ from those of the replicas that are now
// lost. The method deletes the unreadable ranges if ReplicaSpec.Dispensable allows that for all of them. The caller has
// paused the apply queue.
func (r *replica) acceptDamage(lastIndex raft.Index) error {
	if err := deleteUnreadable(r, lastIndex); err != nil {
		return err
	}
	if err := r.state.AcceptDifference(); err != nil {
		return err
	}
	index, err := r.state.Index()
	if err != nil {
		return err
	}
	return r.applyAgain(index)
}

// checkRecoveryIsApplied returns raft.ErrMembershipPending while the survivor of a recovery has not applied the entries from
// before it. Until then, a new member must not get a snapshot: those entries were proposed for the complete state, and the
// survivor may have lost records since.
func checkRecoveryIsApplied(current raft.Membership, state *statestore.Replica) error {
	if current.Survivor == 0 || len(current.All()) > 1 {
		return nil
	}
	_, _, applied, err := state.Applied()
	if err == nil && applied.Epoch < current.Epoch {
		return raft.ErrMembershipPending
	}
	return err
}

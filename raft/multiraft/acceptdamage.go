package multiraft

import (
	"errors"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// errIndispensable means that a recovered replica has unreadable records that it must not delete.
var errIndispensable = errors.New("the state machine cannot do without the unreadable records")

// isEssential reports whether the records in a range are essential to the state machine.
func (r *replica) isEssential(keys statestore.KeyRange) bool {
	return r.spec.Dispensable == nil || !r.spec.Dispensable(keys)
}

// beginAcceptingDamage schedules acceptDamage as the next repair attempt of a damaged replica. Once unreadable records
// have been deleted, replaying the log would no longer reproduce the state. So this method also compacts away the first
// log entry, which forces new members to start from a snapshot.
func (r *replica) beginAcceptingDamage() {
	h := r.worker.h
	if !r.state.Damaged() || h.opts.Go == nil || slices.ContainsFunc(r.state.Unreadable(), r.isEssential) {
		return
	}
	if durable, err := r.state.DurableApplied(); err == nil && durable > 0 {
		h.opts.Log.Compact(r.key, 1)
	}
	r.repair.patch.acceptDamage = true
	r.repair.patch.notBefore = time.Time{}
}

// acceptDamage declares the survivor of a recovery undamaged, because no other replica is left to repair it. The
// survivor keeps its values even if a comparison has found that they differ from those of the replicas that are now
// lost. The method deletes the unreadable ranges if ReplicaSpec.Dispensable allows that for all of them. The caller has
// paused the apply queue.
func (r *replica) acceptDamage() error {
	unreadable := r.state.Unreadable()
	if slices.ContainsFunc(unreadable, r.isEssential) {
		return errIndispensable
	}
	for _, keys := range unreadable {
		r.worker.h.log.Warn("deleting unreadable records of a recovered group", "group", r.key.Group, "from", keys.Lo, "to", keys.Hi)
		if err := r.deleteUnreadable(keys); err != nil {
			return err
		}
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

// deleteUnreadable deletes the unreadable records of a range. It does so by rewriting the range with the records that a
// scan can still read, such as those next to a damaged block.
func (r *replica) deleteUnreadable(keys statestore.KeyRange) error {
	view, err := r.state.View()
	if err != nil {
		return err
	}
	defer view.Close()
	patch := r.state.NewPatch(keys)
	// Abort does nothing after Finish.
	defer patch.Abort()
	for {
		piece, err := r.readPiece(r.worker.h.patches.ctx, view, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: pieceBytes})
		if err != nil {
			return err
		}
		for _, record := range piece.Records {
			if err := patch.Add(record.Key, record.Value); err != nil {
				return err
			}
		}
		next := piece.Next
		if piece.Status == transport.PieceUnreadable {
			next = piece.Resume
		}
		if !isStrictlyInside(next, keys) {
			return patch.Finish()
		}
		keys.Lo = next
	}
}

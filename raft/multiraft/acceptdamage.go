package multiraft

import (
	"errors"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

var errIndispensable = errors.New("the state machine cannot do without the unreadable records")

// needs reports whether the state machine cannot do without the records in a range.
func (r *replica) needs(keys statestore.KeyRange) bool {
	return r.spec.Dispensable == nil || !r.spec.Dispensable(keys)
}

// beginAcceptingDamage makes acceptDamage the next attempt to repair a damaged replica. The state then no longer follows
// from the log. So the first entry is removed, and new members get a snapshot.
func (r *replica) beginAcceptingDamage() {
	h := r.worker.h
	if !r.state.Damaged() || h.opts.Go == nil || slices.ContainsFunc(r.state.Unreadable(), r.needs) {
		return
	}
	if durable, err := r.state.DurableApplied(); err == nil && durable > 0 {
		h.opts.Log.Compact(r.key, 1)
	}
	r.repair.patch.accepted = true
	r.repair.patch.notBefore = time.Time{}
}

// acceptDamage makes the survivor of a recovery whole, because no other replica is left to repair it. Values that
// differ from those of the lost majority stay. Unreadable ranges are deleted if ReplicaSpec.Dispensable allows that for
// all of them. Apply is paused.
func (r *replica) acceptDamage() error {
	unreadable := r.state.Unreadable()
	if slices.ContainsFunc(unreadable, r.needs) {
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

// deleteUnreadable replaces a range by the records that a scan can still read, such as those next to a damaged block.
func (r *replica) deleteUnreadable(keys statestore.KeyRange) error {
	view, err := r.state.View()
	if err != nil {
		return err
	}
	defer view.Close()
	patch := r.state.NewPatch(keys)
	defer patch.Abort() // It does nothing after Finish.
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
		if !splits(next, keys) {
			return patch.Finish()
		}
		keys.Lo = next
	}
}

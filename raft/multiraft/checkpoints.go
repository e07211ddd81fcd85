package multiraft

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// A checkpoint is a log entry at which each replica keeps a read-only view of its state, so that all can be read at the
// same index. Comparisons and repairs use the calls in this file to read these views, in bounded pieces.

const (
	// checkpointTag is the first byte of a checkpoint entry. The package comment shows the format.
	checkpointTag = 'c'
	// pieceBytes is the usual size of the records in one read of a checkpoint. A distant replica may ask for up to
	// pieceBytesMax, which is the most that the transport counts against the rate of snapshots.
	pieceBytes    = 512 << 10
	pieceBytesMax = transport.SnapshotChunkBytesMax
)

var errNoCheckpoint = errors.New("the replica does not have this checkpoint")

// checkpointHolder reports whether an entry is a checkpoint. It also returns the holder, which is the replica that wants to
// stop applying there in order to be repaired, or 0.
func checkpointHolder(e *raft.Entry) (holder raft.ReplicaID, ok bool) {
	if e.Kind != raft.EntryNoop || len(e.Data) == 0 || e.Data[0] != checkpointTag {
		return 0, false
	}
	id, n := binary.Uvarint(e.Data[1:])
	return raft.ReplicaID(id), n > 0
}

// TakeCheckpoint implements transport.Checkpoints. A damaged leader takes checkpoints too, because repairs need them.
func (h *Host) TakeCheckpoint(_ context.Context, group raft.GroupID, holder raft.ReplicaID) (index raft.Index, err error) {
	r, ok := h.find(group)
	if !ok {
		return 0, ErrNoGroup
	}
	if !r.worker.run(func() { index, err = r.proposeCheckpoint(holder) }) {
		return 0, ErrStopped
	}
	return index, err
}

// proposeCheckpoint appends a checkpoint to the log. Only the worker may call it.
func (r *replica) proposeCheckpoint(holder raft.ReplicaID) (raft.Index, error) {
	if r.phase != running {
		return 0, &NotLeaderError{Group: r.key.Group}
	}
	cannotReach := func(p raft.ProgressStatus) bool { return p.Member.Replica == holder && p.State == raft.Snapshot }
	if slices.ContainsFunc(r.core.Status().Progress, cannotReach) {
		// The holder needs a snapshot, so it would never reach the checkpoint, and would refuse the snapshot while it
		// waits.
		return 0, repair.ErrLags
	}
	index, _, err := r.core.ProposeNoop(binary.AppendUvarint([]byte{checkpointTag}, uint64(holder)))
	switch {
	case errors.Is(err, raft.ErrNotLeader):
		err = r.notLeader()
	case err != nil:
		err = fmt.Errorf("%w: %w", ErrBusy, err)
	}
	r.idleTicks = 0
	r.worker.touch(r)
	return index, err
}

// keepViewIfCheckpoint keeps a view if the entry that the applier has just applied is a checkpoint. The leader that has
// taken it for a snapshot opens that instead.
func (r *replica) keepViewIfCheckpoint(e *raft.Entry) {
	holder, ok := checkpointHolder(e)
	if !ok {
		return
	}
	if !r.openWantedSnapshot(e.Index) {
		r.keepView(e.Index)
	}
	if holder == r.key.Replica {
		r.apply.reachedHold(e.Index)
	}
}

// keepView keeps a view of the current state, provided that the state is at index. Otherwise readers of that checkpoint
// get errNoCheckpoint.
func (r *replica) keepView(index raft.Index) {
	h := r.worker.h
	h.views.add(transport.Checkpoint{Replica: r.key, Index: index}, h.now(), func() *statestore.View {
		view, err := r.state.ScanView()
		if err != nil {
			return nil
		}
		if viewIndex, err := view.Index(); err != nil || viewIndex != index {
			_ = view.Close()
			return nil
		}
		return view
	})
}

// ReadCheckpoint implements transport.Checkpoints. The replica's applied index counts as a checkpoint too, because
// another replica may have halted there.
func (h *Host) ReadCheckpoint(ctx context.Context, c transport.Checkpoint, req transport.PieceRequest) (transport.Piece, error) {
	r, ok := h.find(c.Replica.Group)
	if !ok || r.key != c.Replica {
		return transport.Piece{}, ErrNoGroup
	}
	if r.state.Different() {
		return transport.Piece{Status: transport.PieceHalted}, nil
	}
	// The applier adds the view before it advances the index, so the index must be read first.
	applied := r.apply.appliedIndex()
	halted := r.apply.hasHalted() || r.suspension.err() != nil
	if applied == c.Index {
		r.keepView(applied)
	}
	kept, exists := h.views.borrow(c)
	switch {
	case kept != nil:
		defer func() { h.views.release(kept, h.now()) }()
		return readPiece(ctx, r.state, kept.view, req, h.newPieceScan(ctx, req, kept.openedAt))
	case exists:
		return transport.Piece{Status: transport.PiecePending}, nil
	case halted:
		return transport.Piece{Status: transport.PieceHalted}, nil
	case applied < c.Index:
		return transport.Piece{Status: transport.PiecePending}, nil
	}
	return transport.Piece{}, errNoCheckpoint
}

// ReleaseCheckpoint implements transport.Checkpoints. It does not act on the outcome of the comparison if the view no
// longer exists, because a snapshot may have replaced the state that was compared.
func (h *Host) ReleaseCheckpoint(_ context.Context, c transport.Checkpoint, outcome transport.Outcome) error {
	existed := h.views.drop(func(v *keptView) bool { return v.id == c })
	if !outcome.Different && !outcome.Unanimous {
		return nil
	}
	r, ok := h.find(c.Replica.Group)
	if !existed || !ok || r.key != c.Replica {
		return errNoCheckpoint
	}
	if outcome.Unanimous {
		return r.unconfirmed.noteUnanimous(outcome.Lo, outcome.Hi)
	}
	h.log.Error("replica differs from the majority of its group", "group", r.key.Group, "replica", r.key.Replica, "index", c.Index)
	if err := r.state.MarkDifferent(); err != nil {
		return err
	}
	// Wait for the worker, so that the replica has stopped serving by the time we return.
	r.worker.run(r.updateDamage)
	return nil
}

// readPiece reads up to req.BytesMax from the start of the requested range. It uses an iterator, which bypasses the
// state store's cache of hot keys.
func readPiece(ctx context.Context, state *statestore.Replica, view *statestore.View, req transport.PieceRequest, scan *pace.Scan) (piece transport.Piece, err error) {
	sum := repair.NewPieceSum()
	if req.Hi != nil && bytes.Compare(req.Lo, req.Hi) >= 0 {
		return transport.Piece{Digest: sum.Digest()}, nil
	}
	if !req.DigestOnly {
		req.BytesMax = min(req.BytesMax, pieceBytesMax)
	}
	next := bytes.Clone(req.Lo)
	iter := view.NewIter(req.Lo, req.Hi)
	hasMore := iter.First()
	for ; hasMore && ctx.Err() == nil; hasMore = iter.Next() {
		key, value := iter.Key(), iter.Value()
		if iter.Error() != nil {
			break
		}
		sum.Add(key, value)
		scan.Read(len(key) + len(value))
		if !req.DigestOnly {
			piece.Records = append(piece.Records, transport.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		}
		next = append(append(next[:0], key...), 0)
		if sum.Bytes() >= req.BytesMax {
			break
		}
	}
	piece.Digest = sum.Digest()
	piece.Bytes = sum.Bytes()
	switch err := iter.Close(); {
	case statestore.IsDamage(err):
		piece.Status = transport.PieceUnreadable
		piece.Next = next
		piece.Resume = repair.ResumeAfter(next, state.Unreadable())
	case err != nil:
		return transport.Piece{}, err
	case hasMore:
		piece.Next = next
	}
	piece.Damaged = state.Damaged()
	piece.Unconfirmed = state.Unconfirmed()
	return piece, ctx.Err()
}

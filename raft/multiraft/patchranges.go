package multiraft

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

var (
	errLost     = errors.New("no replica can read a part of the damaged range")
	errDisputed = errors.New("the other replicas disagree about the damaged range")
)

// patchAt replaces each unreadable range that the other members can supply. The replica must stay at the given index.
func (r *replica) patchAt(ctx context.Context, index raft.Index, members []raft.Member) (failed error) {
	h := r.worker.h
	var sources []*source
	for _, m := range members {
		s := h.newSource(r.key.Group, m, index)
		defer func() { _ = s.release(ctx, false) }()
		if m.Replica != r.key.Replica {
			sources = append(sources, s)
		}
	}
	var lost []statestore.KeyRange
	for _, keys := range r.state.Unreadable() {
		err := r.patchRange(ctx, keys, sources)
		if errors.Is(err, errLost) {
			lost = append(lost, keys)
		}
		if failed == nil {
			failed = err
		}
	}
	r.repair.lost.Store(&lost)
	return failed
}

// patchRange collects a range piece by piece, and replaces it in one step. If a piece is missing, nothing changes.
func (r *replica) patchRange(ctx context.Context, keys statestore.KeyRange, sources []*source) error {
	patch := r.state.NewPatch(keys)
	defer patch.Abort() // It does nothing after Finish.
	for {
		piece, err := nextPiece(ctx, keys, sources)
		switch {
		case err != nil:
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case r.apply.isClosed():
			return ErrStopped
		}
		for _, record := range piece.Records {
			if err := patch.Add(record.Key, record.Value); err != nil {
				return err
			}
		}
		if piece.Next == nil {
			return r.whilePaused(patch.Finish)
		}
		keys.Lo = piece.Next
	}
}

// nextPiece returns the beginning of a range from the first source that can read any of it.
func nextPiece(ctx context.Context, keys statestore.KeyRange, sources []*source) (transport.Piece, error) {
	failed := errLost
	for i, s := range sources {
		piece, err := s.read(ctx, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: pieceBytes})
		switch {
		case errors.Is(err, errHalted):
		case err != nil:
			failed = fmt.Errorf("replica on node %d: %w", s.member.Node, err)
		case piece.Status == transport.PieceRead || len(piece.Records) > 0:
			return piece, confirmPiece(ctx, keys, piece, sources[i+1:])
		}
	}
	return transport.Piece{}, failed
}

// confirmPiece fails if another source has other records for the same keys. Otherwise a wrong record could get a majority.
func confirmPiece(ctx context.Context, keys statestore.KeyRange, piece transport.Piece, others []*source) error {
	if piece.Next != nil {
		keys.Hi = piece.Next
	}
	for _, s := range others {
		other, err := s.read(ctx, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: math.MaxInt64, DigestOnly: true})
		if err == nil && other.Status == transport.PieceRead && other.Digest != piece.Digest {
			return errDisputed
		}
	}
	return nil
}

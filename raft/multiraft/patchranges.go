package multiraft

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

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
		piece, err := r.nextPiece(ctx, keys, sources)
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
func (r *replica) nextPiece(ctx context.Context, keys statestore.KeyRange, sources []*source) (transport.Piece, error) {
	failed := errLost
	for i, s := range sources {
		piece, err := s.read(ctx, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: pieceBytes})
		switch {
		case errors.Is(err, errHalted):
		case err != nil:
			failed = fmt.Errorf("replica on node %d: %w", s.member.Node, err)
		case piece.Status == transport.PieceRead || len(piece.Records) > 0:
			return piece, r.confirmPiece(ctx, keys, piece, slices.Concat(sources[:i], sources[i+1:]))
		}
	}
	return transport.Piece{}, failed
}

// confirmPiece fails if another source has other records for the same keys. Otherwise a wrong record could get a majority.
func (r *replica) confirmPiece(ctx context.Context, keys statestore.KeyRange, piece transport.Piece, others []*source) error {
	if piece.Next != nil {
		keys.Hi = piece.Next
	}
	confirmed := false
	for _, s := range others {
		complete, err := s.confirm(ctx, keys, piece.Records)
		if err != nil {
			return err
		}
		confirmed = confirmed || complete
	}
	if !confirmed {
		r.worker.h.stats.unconfirmedCopies.Add(1)
	}
	return nil
}

// confirm returns errDisputed if the source has other records in a part of the range that it can read. It passes damage
// in growing steps, because a failed read is slow. complete is true if the source has read everything.
func (s *source) confirm(ctx context.Context, keys statestore.KeyRange, records []transport.Record) (complete bool, err error) {
	for skip := 1; ; skip *= 2 {
		got, err := s.read(ctx, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: math.MaxInt64, DigestOnly: true})
		if err != nil {
			return false, nil
		}
		n := len(records)
		if got.Status == transport.PieceUnreadable {
			n, _ = slices.BinarySearchFunc(records, got.Next, func(r transport.Record, key []byte) int { return bytes.Compare(r.Key, key) })
		}
		if got.Digest != digestOf(records[:n]) {
			return false, errDisputed
		}
		if n+skip >= len(records) {
			return skip == 1 && got.Status == transport.PieceRead, nil
		}
		records = records[n+skip:]
		keys.Lo = records[0].Key
	}
}

package multiraft

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

var (
	errLost          = errors.New("no replica at the same index can read a part of the damaged range")
	errAwaitsWitness = errors.New("waiting for a second replica to confirm the records")
)

// gapError says that no source has supplied a part of a range.
type gapError struct {
	keys statestore.KeyRange
	// cause is errLost, or the failure of a source that may have these records.
	cause error
}

func (e *gapError) Error() string { return e.cause.Error() }

// patcher is one attempt to replace the unreadable ranges of a replica.
type patcher struct {
	r       *replica
	members []raft.Member
	// waitForWitness is true if the patch should wait for an absent replica to confirm the records. It is false once
	// the replica has been damaged for witnessTimeout.
	waitForWitness bool
	// local reads this replica's view, and sources read the views of the other members.
	local   *source
	sources []*source
	// lost lists the gaps whose cause is errLost.
	lost []statestore.KeyRange
	// replaced is true once any range has been replaced.
	replaced bool
}

// patchAt replaces all unreadable records that the other members can supply. The replica must stay at the given index.
func (p *patcher) patchAt(ctx context.Context, index raft.Index) (firstErr error) {
	r, h := p.r, p.r.worker.h
	p.local = h.newSource(r.key.Group, raft.Member{Replica: r.key.Replica, Node: h.opts.Self}, index)
	for _, m := range p.members {
		s := h.newSource(r.key.Group, m, index)
		defer func() { _ = s.release(ctx, transport.Outcome{}) }()
		if m.Replica != r.key.Replica {
			p.sources = append(p.sources, s)
		}
	}
	for _, keys := range r.state.Unreadable() {
		firstErr = cmp.Or(firstErr, p.patchAroundGaps(ctx, keys))
	}
	r.repair.lost.Store(&p.lost)
	return firstErr
}

// patchAroundGaps replaces the parts of a range that some source can read. The part before a gap is fetched twice,
// because a statestore.Patch needs its bounds in advance.
func (p *patcher) patchAroundGaps(ctx context.Context, keys statestore.KeyRange) (gapErr error) {
	for {
		var gap *gapError
		if err := p.patchRange(ctx, keys); !errors.As(err, &gap) {
			return cmp.Or(err, gapErr)
		}
		gapErr = gap
		p.noteGap(gap)
		if !bytes.Equal(gap.keys.Lo, keys.Lo) {
			if err := p.patchRange(ctx, statestore.KeyRange{Lo: keys.Lo, Hi: gap.keys.Lo}); err != nil {
				return err
			}
		}
		if bytes.Equal(gap.keys.Hi, keys.Hi) {
			return gapErr
		}
		keys.Lo = gap.keys.Hi
	}
}

// noteGap adds a gap to p.lost if no replica can read it. It merges adjacent gaps.
func (p *patcher) noteGap(gap *gapError) {
	switch last := len(p.lost) - 1; {
	case !errors.Is(gap.cause, errLost):
	case last >= 0 && bytes.Equal(p.lost[last].Hi, gap.keys.Lo):
		p.lost[last].Hi = gap.keys.Hi
	default:
		p.lost = append(p.lost, gap.keys)
	}
}

// patchRange collects a range piece by piece, and replaces it in one step. If a piece is missing, nothing changes.
func (p *patcher) patchRange(ctx context.Context, keys statestore.KeyRange) error {
	patch := p.r.state.NewPatch(keys)
	// Abort does nothing after Finish.
	defer patch.Abort()
	for {
		piece, err := p.nextPiece(ctx, keys)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case p.r.apply.isClosed():
			return ErrStopped
		case err != nil:
			return err
		}
		for _, record := range piece.Records {
			if err := patch.Add(record.Key, record.Value); err != nil {
				return err
			}
		}
		if piece.Next == nil || bytes.Equal(piece.Next, keys.Hi) {
			err := p.r.whilePaused(patch.Finish)
			p.replaced = p.replaced || err == nil
			return err
		}
		keys.Lo = piece.Next
	}
}

// nextPiece returns the beginning of a range from the first source that can read any of it, or else a *gapError.
func (p *patcher) nextPiece(ctx context.Context, keys statestore.KeyRange) (transport.Piece, error) {
	gap := &gapError{keys: keys, cause: errLost}
	for _, s := range p.sources {
		piece, err := s.read(ctx, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: pieceBytes})
		switch {
		case errors.Is(err, errHalted):
		case err != nil:
			gap.cause = fmt.Errorf("replica on node %d: %w", s.member.Node, err)
		case piece.Status == transport.PieceRead || len(piece.Records) > 0:
			return piece, p.confirmPiece(ctx, keys, piece, s)
		case isStrictlyInside(piece.Resume, gap.keys):
			gap.keys.Hi = piece.Resume
		}
	}
	return transport.Piece{}, gap
}

// confirmPiece checks a piece against the other replicas, and fails if one of them has different records. Otherwise
// copying a wrong record could give it a majority.
//
// If no replica confirms the piece and one is absent, it returns errAwaitsWitness, so that the patch is retried. It
// does not wait if the supplier is damaged too, because the supplier and this replica could halt at different entries
// meanwhile.
func (p *patcher) confirmPiece(ctx context.Context, keys statestore.KeyRange, piece transport.Piece, supplier *source) error {
	var isConfirmed, hasAbsentSource bool
	for _, s := range p.sources {
		if s == supplier {
			continue
		}
		isComplete, err := s.confirm(ctx, keys, piece)
		if err != nil {
			return err
		}
		isConfirmed = isConfirmed || isComplete && !s.unconfirmed && !supplier.unconfirmed
		hasAbsentSource = hasAbsentSource || s.isAbsent()
	}
	switch {
	case isConfirmed:
		return nil
	case hasAbsentSource && p.waitForWitness && !piece.Damaged:
		return errAwaitsWitness
	}
	if _, err := p.local.confirm(ctx, keys, piece); err != nil {
		return err
	}
	p.r.noteUnconfirmedCopy(len(p.sources) > 1)
	return nil
}

package multiraft

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// patcher is one attempt to repair a replica by copying its unreadable key ranges from other replicas. All must be read at
// the same log index. So it stops applying at a checkpoint: an entry at which each replica keeps a view of its state.
type patcher struct {
	r       *replica
	members []raft.Member
	// patch names the sources for the steps of package repair.
	patch repair.Patch
	// sources read the views of all members, including this replica.
	sources sources
	// lost lists the gaps that no replica can read.
	lost []statestore.KeyRange
	// replaced is true once any range has been replaced.
	replaced bool
}

// run stops applying at an index for which the other replicas have views, and replaces the unreadable ranges with
// their records.
func (p *patcher) run(ctx context.Context) error {
	r, h := p.r, p.r.worker.h
	if r.apply.hasHalted() {
		return p.patchHalted(ctx)
	}
	r.apply.wantHold()
	defer func() {
		if r.apply.endHold() {
			h.appliers.schedule(r)
		}
	}()
	index, err := p.reachOwnCheckpoint(ctx)
	if err != nil {
		return fmt.Errorf("no checkpoint: %w", err)
	}
	return p.patchAt(ctx, index)
}

// reachOwnCheckpoint asks the leader for a checkpoint, and waits until the applier has stopped there.
func (p *patcher) reachOwnCheckpoint(ctx context.Context) (index raft.Index, err error) {
	r, h := p.r, p.r.worker.h
	leader := r.published.Load().Leader
	if leader.Node == 0 {
		return 0, errNoLeader
	}
	callCtx, cancel := h.withTimeout(ctx, checkpointWait)
	defer cancel()
	if _, err := h.checkpointsOf(leader.Node).TakeCheckpoint(callCtx, r.key.Group, r.key.Replica); err != nil {
		return 0, err
	}
	err = h.poll(ctx, checkpointWait, func() (bool, error) {
		if r.apply.hasHalted() {
			return false, repair.ErrHalted
		}
		index = r.apply.heldAt()
		return index != 0, nil
	})
	return index, err
}

// patchHalted patches a halted replica, which cannot advance to a checkpoint. This works if other replicas are at the
// same index, typically because the same entry hit damaged records on each. Their batches may have started at different
// entries. So each replica retries its failed batch one entry at a time, until all halt just before the failing entry.
func (p *patcher) patchHalted(ctx context.Context) error {
	r := p.r
	var index raft.Index
	err := r.whilePaused(func() (err error) {
		index, err = r.state.Index()
		return err
	})
	if err != nil {
		return err
	}
	err = p.patchAt(ctx, index)
	// Even a partial patch may suffice, because the failed entry may not need the records that are still missing.
	improved := err == nil || p.replaced
	if improved {
		// Other halted replicas may still need the state at this index, and this replica may halt again before it can
		// send them a snapshot.
		r.keepView(index)
	}
	wouldHaltAgain := !improved && r.apply.isStepping()
	if ctx.Err() != nil || wouldHaltAgain {
		return err
	}
	return errors.Join(err, r.whilePaused(func() error { return r.applyAgain(index) }))
}

// patchAt replaces all unreadable records that the other members can supply. The replica must stay at the given index.
func (p *patcher) patchAt(ctx context.Context, index raft.Index) (firstErr error) {
	r, h := p.r, p.r.worker.h
	local := h.newSource(r.key.Group, raft.Member{Replica: r.key.Replica, Node: h.opts.Self}, index)
	p.sources = sources{local}
	p.patch.Receiver = &local.Source
	for _, m := range p.members {
		s := h.newSource(r.key.Group, m, index)
		defer func() { _ = s.release(ctx, transport.Outcome{}) }()
		if m.Replica != r.key.Replica {
			p.sources = append(p.sources, s)
			p.patch.Others = append(p.patch.Others, &s.Source)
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
		var gap *repair.GapError
		if err := p.patchRange(ctx, keys); !errors.As(err, &gap) {
			return cmp.Or(err, gapErr)
		}
		gapErr = gap
		p.lost = repair.AppendLost(p.lost, gap)
		if before, ok := gap.Before(keys); ok {
			if err := p.patchRange(ctx, before); err != nil {
				return err
			}
		}
		after, ok := gap.After(keys)
		if !ok {
			return gapErr
		}
		keys = after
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
		if piece.Ends(keys) {
			err := p.r.whilePaused(patch.Finish)
			p.replaced = p.replaced || err == nil
			return err
		}
		keys.Lo = piece.Next
	}
}

// nextPiece returns the beginning of a range from the first source that can read any of it, or else a *repair.GapError.
func (p *patcher) nextPiece(ctx context.Context, keys statestore.KeyRange) (repair.Piece, error) {
	search := repair.NewPieceSearch(keys)
	for _, other := range p.patch.Others {
		// The search finds an error of the read in the source.
		piece, _ := p.sources.of(other).readRecords(ctx, keys)
		if search.Step(other, piece) {
			return piece, p.confirmPiece(ctx, keys, piece, other)
		}
	}
	return repair.Piece{}, search.Gap()
}

// confirmPiece makes the comparisons that repair.PieceCheck asks for, and returns nil if the piece may be copied.
func (p *patcher) confirmPiece(ctx context.Context, keys statestore.KeyRange, piece repair.Piece, supplier *repair.Source) error {
	check := repair.NewPieceCheck(p.patch, supplier, piece)
	for {
		agreement := p.sources.of(check.Next()).crossCheck(ctx, keys, piece)
		switch action := check.Step(agreement); action {
		case repair.Refuse:
			return repair.ErrDisputed
		case repair.Wait:
			return repair.ErrAwaitsWitness
		case repair.Copy:
			return nil
		case repair.CopyUnconfirmed, repair.CopyUnmarked:
			p.r.noteUnconfirmedCopy(action)
			return nil
		}
	}
}

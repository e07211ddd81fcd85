package multiraft

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// salvageAttemptsMax limits how often deleteUnreadable starts over because it has met further damage.
const salvageAttemptsMax = 16

var errFurtherDamage = errors.New("further records have become unreadable")

// deleteUnreadable deletes the unreadable records of a replica, and those that depend on them. It is the last resort after
// Host.Recover has made a damaged replica its group's only voter, so that no other replica can supply them. The caller has
// paused the apply queue.
func deleteUnreadable(r *replica, lastIndex raft.Index) (err error) {
	for range salvageAttemptsMax {
		s := salvage{r: r, lastIndex: lastIndex, unreadable: r.state.Unreadable()}
		if slices.ContainsFunc(s.unreadable, r.spec.isEssential) {
			return errIndispensable
		}
		if len(s.unreadable) == 0 {
			return nil
		}
		if err = s.run(r.worker.h.patches.ctx); !statestore.IsDamage(err) && !errors.Is(err, errFurtherDamage) {
			return err
		}
	}
	return err
}

// salvage is one attempt to rewrite the unreadable ranges of a replica with the records that a scan can still read,
// such as those next to a damaged block.
type salvage struct {
	r          *replica
	unreadable []statestore.KeyRange
	view       *statestore.View
	// lastIndex is the end of the log at the recovery.
	lastIndex raft.Index
	// lost has the parts of the unreadable ranges that a scan cannot read.
	lost rangeSet
	// dependents has the ranges that ReplicaSpec.BeforeLoss has returned.
	dependents rangeSet
}

// run deletes the dependent records first. After a crash in between, the replica is still damaged, so a repeated
// recovery finds out the same again. In the other order, nothing would show what is missing.
func (s *salvage) run(ctx context.Context) (err error) {
	if s.view, err = s.r.state.View(); err != nil {
		return err
	}
	defer s.view.Close()
	var gaps []statestore.KeyRange
	for _, keys := range s.unreadable {
		found, err := s.read(ctx, keys, func(transport.Record) error { return nil })
		if err != nil {
			return err
		}
		gaps = append(gaps, found...)
	}
	s.lost = newRangeSet(gaps)
	if err := s.deleteDependents(ctx); err != nil {
		return err
	}
	for _, keys := range s.unreadable {
		s.r.worker.h.log.Warn("deleting unreadable records of a recovered group", "group", s.r.key.Group, "from", keys.Lo, "to", keys.Hi)
		if err := s.rewrite(ctx, keys); err != nil {
			return err
		}
	}
	return nil
}

// read visits the readable records of a range, and returns the gaps between them.
func (s *salvage) read(ctx context.Context, keys statestore.KeyRange, visit func(transport.Record) error) (gaps []statestore.KeyRange, err error) {
	for {
		piece, err := readPiece(ctx, s.r.state, s.view, transport.PieceRequest{Lo: keys.Lo, Hi: keys.Hi, BytesMax: pieceBytes}, new(pace.Scan))
		if err != nil {
			return nil, err
		}
		for _, record := range piece.Records {
			if err := visit(record); err != nil {
				return nil, err
			}
		}
		next := piece.Next
		if piece.Status == transport.PieceUnreadable {
			next = keys.Hi
			if repair.IsStrictlyInside(piece.Resume, keys) {
				next = piece.Resume
			}
			if !bytes.Equal(piece.Next, next) {
				gaps = append(gaps, statestore.KeyRange{Lo: piece.Next, Hi: next})
			}
		}
		if !repair.IsStrictlyInside(next, keys) {
			return gaps, nil
		}
		keys.Lo = next
	}
}

// deleteDependents commits what ReplicaSpec.BeforeLoss asks for. The next patch makes that durable.
func (s *salvage) deleteDependents(ctx context.Context) error {
	if s.r.spec.BeforeLoss == nil || len(s.lost) == 0 {
		return nil
	}
	index, term, membership, err := s.view.Applied()
	if err != nil {
		return err
	}
	b := s.r.state.NewBatch()
	defer b.Close()
	dependents, err := s.r.spec.BeforeLoss(ctx, s.view, s.lost, s.lastIndex, b)
	if err != nil {
		return err
	}
	s.dependents = newRangeSet(dependents)
	for _, keys := range s.dependents {
		b.DeleteRange(keys.Lo, keys.Hi)
	}
	b.SetApplied(index, term, membership)
	return b.Commit()
}

// rewrite replaces an unreadable range by the records that stay. It changes nothing if it would lose a record that
// ReplicaSpec.BeforeLoss was not told about.
func (s *salvage) rewrite(ctx context.Context, keys statestore.KeyRange) error {
	patch := s.r.state.NewPatch(keys)
	// Abort does nothing after Finish.
	defer patch.Abort()
	gaps, err := s.read(ctx, keys, func(record transport.Record) error {
		if s.lost.contains(record.Key) || s.dependents.contains(record.Key) {
			return nil
		}
		return patch.Add(record.Key, record.Value)
	})
	if err != nil {
		return err
	}
	for _, gap := range gaps {
		if !s.lost.covers(gap) {
			return errFurtherDamage
		}
	}
	return patch.Finish()
}

// rangeSet is a sorted list of ranges that neither overlap nor touch.
type rangeSet []statestore.KeyRange

func newRangeSet(ranges []statestore.KeyRange) (set rangeSet) {
	byStart := func(a, b statestore.KeyRange) int { return bytes.Compare(a.Lo, b.Lo) }
	for _, keys := range slices.SortedFunc(slices.Values(ranges), byStart) {
		switch last := len(set) - 1; {
		case last < 0 || !reaches(set[last].Hi, keys.Lo):
			set = append(set, keys)
		case keys.Hi == nil || !reaches(set[last].Hi, keys.Hi):
			set[last].Hi = keys.Hi
		}
	}
	return set
}

// reaches reports whether an upper bound, which is nil if there is none, is at least as high as a key.
func reaches(hi, key []byte) bool { return hi == nil || bytes.Compare(hi, key) >= 0 }

// covers reports whether the set has all keys of a range.
func (set rangeSet) covers(keys statestore.KeyRange) bool {
	i, found := slices.BinarySearchFunc(set, keys.Lo, func(r statestore.KeyRange, lo []byte) int { return bytes.Compare(r.Lo, lo) })
	if !found {
		i--
	}
	if i < 0 {
		return false
	}
	return set[i].Hi == nil || (keys.Hi != nil && reaches(set[i].Hi, keys.Hi))
}

func (set rangeSet) contains(key []byte) bool {
	return set.covers(statestore.KeyRange{Lo: key, Hi: append(slices.Clip(key), 0)})
}

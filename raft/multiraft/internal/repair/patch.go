package repair

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A patch repairs a replica by copying its unreadable key ranges from other replicas, in bounded pieces. This file decides
// which replica supplies a piece, and whether a further replica, a witness, has confirmed it. A source is another replica as
// read at one log index. It is absent if it has not answered but may do so later, and unconfirmed if it has itself copied
// records without a witness.

// Reasons why a patch fails.
var (
	// ErrDisputed ends a patch whose PieceCheck has returned Refuse.
	ErrDisputed = errors.New("the replicas disagree about the damaged range")
	// ErrAwaitsWitness ends a patch whose PieceCheck has returned Wait.
	ErrAwaitsWitness = errors.New("waiting for a second replica to confirm the records")

	errLost = errors.New("no replica at the same index can read a part of the damaged range")
)

// GapError says that no source has supplied a part of a range.
type GapError struct {
	keys statestore.KeyRange
	// cause is errLost, or the failure of a source that may have these records.
	cause error
}

func (e *GapError) Error() string { return e.cause.Error() }

// Before returns the part of a range that precedes the gap, and false if there is none.
func (e *GapError) Before(keys statestore.KeyRange) (statestore.KeyRange, bool) {
	return statestore.KeyRange{Lo: keys.Lo, Hi: e.keys.Lo}, !bytes.Equal(e.keys.Lo, keys.Lo)
}

// After returns the part of a range that follows the gap, and false if there is none.
func (e *GapError) After(keys statestore.KeyRange) (statestore.KeyRange, bool) {
	return statestore.KeyRange{Lo: e.keys.Hi, Hi: keys.Hi}, !bytes.Equal(e.keys.Hi, keys.Hi)
}

// AppendLost appends a gap to the lost ranges if no replica can read it. It merges adjacent gaps.
func AppendLost(lost []statestore.KeyRange, gap *GapError) []statestore.KeyRange {
	switch last := len(lost) - 1; {
	case !errors.Is(gap.cause, errLost):
	case last >= 0 && bytes.Equal(lost[last].Hi, gap.keys.Lo):
		lost[last].Hi = gap.keys.Hi
	default:
		lost = append(lost, gap.keys)
	}
	return lost
}

// PieceSearch looks for the first source that can read any of the beginning of a range.
type PieceSearch struct {
	gap GapError
}

// NewPieceSearch returns the search for the first piece of a range.
func NewPieceSearch(keys statestore.KeyRange) *PieceSearch {
	return &PieceSearch{gap: GapError{keys: keys, cause: errLost}}
}

// Step takes the piece that a source has read from the start of the range, and reports whether the patch continues with
// that piece. Otherwise the next source must be asked.
func (s *PieceSearch) Step(source *Source, piece Piece) (isFound bool) {
	switch {
	case errors.Is(source.Err, ErrHalted):
	case source.Err != nil:
		s.gap.cause = fmt.Errorf("replica on node %d: %w", source.Member.Node, source.Err)
	case piece.Status == PieceRead || len(piece.Records) > 0:
		return true
	case IsStrictlyInside(piece.Resume, s.gap.keys):
		s.gap.keys.Hi = piece.Resume
	}
	return false
}

// Gap returns the result of a search in which all sources have been asked in vain.
func (s *PieceSearch) Gap() *GapError { return &s.gap }

// Patch describes who takes part in one attempt to replace the unreadable ranges of a replica.
type Patch struct {
	// Receiver is the replica that is patched, and Others lists the other members.
	Receiver *Source
	Others   []*Source
	// WaitsForWitness is true if the patch should wait for an absent replica to confirm the records; see Attempt.
	WaitsForWitness bool
}

// PieceCheck checks a piece against the other replicas, and refuses it if one of them has different records. Otherwise
// copying a wrong record could give it a majority.
//
// If no replica confirms the piece and one is absent, it returns Wait, so that the patch is retried. It does not wait
// if the supplier is damaged too, because the supplier and the receiver could halt at different entries meanwhile.
type PieceCheck struct {
	patch    Patch
	supplier *Source
	// supplierIsDamaged is true if the supplier knows of damage anywhere in its state.
	supplierIsDamaged bool
	// witnesses lists the replicas that have not been asked yet. The receiver is asked after them.
	witnesses        []*Source
	isConfirmed      bool
	hasAbsentWitness bool
}

// NewPieceCheck returns the check of a piece that one of patch.Others has supplied. Its first action is CompareNext.
func NewPieceCheck(patch Patch, supplier *Source, piece Piece) *PieceCheck {
	witnesses := slices.DeleteFunc(slices.Clone(patch.Others), func(s *Source) bool { return s == supplier })
	return &PieceCheck{patch: patch, supplier: supplier, supplierIsDamaged: piece.Damaged, witnesses: witnesses}
}

// Next returns the replica that must be compared with the piece next; see CrossCheck.
func (c *PieceCheck) Next() *Source {
	if len(c.witnesses) > 0 {
		return c.witnesses[0]
	}
	return c.patch.Receiver
}

// Step takes what the replica Next has said about the piece, and decides what the patch does next.
func (c *PieceCheck) Step(agreement Agreement) Action {
	if agreement == Contradicts {
		return Refuse
	}
	if len(c.witnesses) == 0 {
		return unwitnessedCopy(len(c.patch.Others) > 1)
	}
	witness := c.witnesses[0]
	c.witnesses = c.witnesses[1:]
	if agreement == Confirms && !witness.Unconfirmed && !c.supplier.Unconfirmed {
		c.isConfirmed = true
	}
	if witness.isAbsent() {
		c.hasAbsentWitness = true
	}
	switch {
	case len(c.witnesses) > 0:
		return CompareNext
	case c.isConfirmed:
		return Copy
	case c.hasAbsentWitness && c.patch.WaitsForWitness && !c.supplierIsDamaged:
		return Wait
	}
	// No witness has confirmed the piece, so it must at least agree with what the receiver can read.
	return CompareNext
}

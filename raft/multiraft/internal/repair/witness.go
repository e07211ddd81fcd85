package repair

import (
	"bytes"
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A snapshot is the leader's state at a checkpoint, a log index at which the other replicas keep a view of theirs. These
// witnesses compute the digests of their views, piece by piece (WitnessScan). The leader sums up the very records that it
// sends, and ends the stream only if all digests agree (StreamCheck). A receiver installs no stream without an end.

const (
	// witnessTurn is how long one witness reads before the next one does. A replica closes a view that nobody reads, so
	// the turns keep the others ready to take over.
	witnessTurn = 10 * time.Second
	// A scan waits scanPatience for a witness that does not answer. The patience grows with the work that would be lost,
	// by 1/scanPatienceDivisor of the time so far, up to WitnessTimeout.
	scanPatience        = 5 * time.Second
	scanPatienceDivisor = 10
	// scanPauseMax is the longest pause before such a witness is asked again.
	scanPauseMax = 50 * time.Millisecond
)

// ErrNotConfirmed is wrapped by the errors with which the witnesses stop a snapshot.
var ErrNotConfirmed = errors.New("the snapshot is not confirmed")

// MismatchError means that a witness has other records than the snapshot.
type MismatchError struct {
	// Keys contains the first difference.
	Keys statestore.KeyRange
}

func (*MismatchError) Error() string { return "another replica has different records" }

func (*MismatchError) Unwrap() error { return ErrNotConfirmed }

// NoWitnessError means that no witness could confirm some part of a snapshot.
type NoWitnessError struct {
	// Since is when the search for a witness of that part began.
	Since time.Time
	// IsAbsent is true if a witness has not answered, but may do so later.
	IsAbsent bool
	// IsMarked is true if the word of a witness does not count, because it or the leader is marked as unconfirmed.
	IsMarked bool
	// HasRead is true if witnesses have read an earlier part.
	HasRead bool
	// CheckpointErr is not nil if the leader itself has not reached the checkpoint.
	CheckpointErr error
}

func (e *NoWitnessError) Error() string {
	if e.CheckpointErr != nil {
		return "the group has committed no checkpoint: " + e.CheckpointErr.Error()
	}
	return "no other replica can confirm the records"
}

func (*NoWitnessError) Unwrap() error { return ErrNotConfirmed }

// Testimony is what the witnesses say about the next records of a snapshot. It names no keys, so that those of a large
// state fit into memory.
type Testimony struct {
	// Bytes and Digest are the PieceSum of the records.
	Bytes  int64
	Digest uint64
	// IsGap is true if there are no such records, because no witness can read the keys before GapEnd. A nil GapEnd means
	// all remaining keys.
	IsGap  bool
	GapEnd []byte
	// IsLast is true if the witness has no further records.
	IsLast bool
}

// WitnessScan decides which witness reads the next piece of the state.
type WitnessScan struct {
	witnessCount int
	// mustConfirm is true if the scan fails at a part without a witness. Otherwise it leaves a gap.
	mustConfirm bool
	beganAt     time.Time
	// nextKey is where the next piece begins, and advancedAt is when it was set.
	nextKey    []byte
	advancedAt time.Time
	// witness is the one whose turn it is, since turnedAt.
	witness  int
	turnedAt time.Time
	round    failedReads
}

// failedReads sums up the reads at one key that have brought no records. A round has one read for each witness.
type failedReads struct {
	count              int
	isAbsent, isMarked bool
	// resume is the first key at which a damaged witness may read again, or nil.
	resume []byte
}

// NewWitnessScan returns the scan for a plan that has witnesses.
func NewWitnessScan(now time.Time, plan Plan) *WitnessScan {
	return &WitnessScan{witnessCount: len(plan.Witnesses), mustConfirm: plan.Action == Copy, beganAt: now, advancedAt: now, turnedAt: now}
}

// Next returns the position in Plan.Witnesses of the replica that must read next, and the key at which it begins.
func (s *WitnessScan) Next() (witness int, key []byte) { return s.witness, s.nextKey }

// Step takes the result of that read. It returns a testimony, or nil and the pause before the next read. The scan ends
// with the last testimony, or with a *NoWitnessError.
func (s *WitnessScan) Step(now time.Time, piece Piece, readErr error) (_ *Testimony, pause time.Duration, _ error) {
	switch {
	case errors.Is(readErr, ErrHalted):
	case readErr != nil || piece.Status == PiecePending:
		s.round.isAbsent = true
	case piece.Unconfirmed && s.mustConfirm:
		s.round.isMarked = true
	case piece.Status == PieceRead || piece.Bytes > 0:
		s.advance(now, piece.Next)
		if now.Sub(s.turnedAt) >= witnessTurn {
			s.turn(now)
		}
		return &Testimony{Bytes: piece.Bytes, Digest: piece.Digest, IsLast: piece.Status == PieceRead && piece.Next == nil}, 0, nil
	case IsStrictlyInside(piece.Resume, statestore.KeyRange{Lo: s.nextKey, Hi: s.round.resume}):
		s.round.resume = piece.Resume
	}
	s.turn(now)
	if s.round.count++; s.round.count < s.witnessCount {
		return nil, 0, nil
	}
	return s.endRound(now)
}

// endRound decides what happens after all witnesses have failed at the same key.
func (s *WitnessScan) endRound(now time.Time) (_ *Testimony, pause time.Duration, _ error) {
	round, waited := s.round, now.Sub(s.advancedAt)
	s.round = failedReads{}
	patience := min(scanPatience+s.advancedAt.Sub(s.beganAt)/scanPatienceDivisor, WitnessTimeout)
	switch {
	case round.isAbsent && waited < patience:
		return nil, min(max(waited, time.Millisecond), scanPauseMax), nil
	case s.mustConfirm:
		return nil, 0, &NoWitnessError{Since: s.advancedAt, IsAbsent: round.isAbsent, IsMarked: round.isMarked, HasRead: s.nextKey != nil}
	}
	s.advance(now, round.resume)
	return &Testimony{IsGap: true, GapEnd: round.resume, IsLast: round.resume == nil}, 0, nil
}

func (s *WitnessScan) advance(now time.Time, nextKey []byte) {
	s.nextKey, s.advancedAt = nextKey, now
	s.round = failedReads{}
}

func (s *WitnessScan) turn(now time.Time) {
	s.witness, s.turnedAt = (s.witness+1)%s.witnessCount, now
}

// StreamCheck compares the records of a snapshot with the testimonies about them.
type StreamCheck struct {
	// testimonies begins with the one for the current records. Their sum so far is sum, and their range starts at lo.
	testimonies []Testimony
	sum         *PieceSum
	lo          []byte
}

// NewStreamCheck returns the check of a snapshot that has not begun.
func NewStreamCheck() *StreamCheck { return &StreamCheck{sum: NewPieceSum()} }

// Add adds the next testimonies of the scan.
func (c *StreamCheck) Add(testimonies ...Testimony) {
	c.testimonies = append(c.testimonies, testimonies...)
}

// Admit reports whether the next record may be sent, or the end of the stream if the key is nil. If it returns false
// without an error, the caller must ask again after Add. The error is a *MismatchError, and ends the check.
func (c *StreamCheck) Admit(key, value []byte) (bool, error) {
	for len(c.testimonies) > 0 {
		t := &c.testimonies[0]
		isOpen := c.sum.Bytes() < t.Bytes
		switch {
		case isOpen && key != nil:
			err := c.addRecord(t, key, value)
			return err == nil, err
		case t.IsGap && key != nil && (t.GapEnd == nil || bytes.Compare(key, t.GapEnd) < 0):
			return true, nil
		case isOpen, t.IsLast && key != nil:
			// One side has records after the last one of the other.
			return false, &MismatchError{Keys: statestore.KeyRange{Lo: c.lo}}
		case t.IsLast:
			return true, nil
		}
		c.testimonies, c.sum = c.testimonies[1:], NewPieceSum()
	}
	return false, nil
}

// addRecord adds a record to the sum, and compares the digests once that has the size of the testimony.
func (c *StreamCheck) addRecord(t *Testimony, key, value []byte) error {
	if c.sum.Add(key, value); c.sum.Bytes() < t.Bytes {
		return nil
	}
	keys := statestore.KeyRange{Lo: c.lo, Hi: append(bytes.Clone(key), 0)}
	if c.sum.Digest() != t.Digest {
		return &MismatchError{Keys: keys}
	}
	c.lo = keys.Hi
	return nil
}

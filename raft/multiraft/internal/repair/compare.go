package repair

import (
	"bytes"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Finding says whether a replica has the same data as the others. This file decides that from the digests that a group's
// replicas have computed for one key range at the same log index (a checkpoint). A replica is unconfirmed if it has copied
// records that no third replica could check, so that its agreement may prove nothing. multiraft.Finding describes the
// values.
type Finding uint8

// The findings of a comparison.
const (
	NotChecked Finding = iota
	Equal
	Unreadable
	Different
	Disputed
)

// Verdict is what a comparison has found out about one replica.
type Verdict struct {
	Finding Finding
	// Reason says why the replica was not checked.
	Reason string
	// NeedsCopy is true if the replica was not checked because it has halted or needs a snapshot.
	NeedsCopy bool
}

// Reading is one member's response in a comparison: the digest of a bounded key range (a piece), or an error. It no longer
// counts as complete once a read of its source has failed, even a later one.
type Reading struct {
	*Source
	IsVoter bool
	// IsLocal is true for the replica that runs the comparison.
	IsLocal bool
	// IsTrusted is true if an operator has chosen this replica to win disputes.
	IsTrusted bool
	Piece     Piece
	// Contradicted is a complete reading from which this incomplete one is known to differ, or nil.
	Contradicted *Reading
}

// IsPending reports whether the replica has not reached the checkpoint yet, and should be asked again.
func (a *Reading) IsPending() bool { return a.Err == nil && a.Piece.Status == PiecePending }

// IsComplete reports whether the replica has read its piece without an error and without meeting damage.
func (a *Reading) IsComplete() bool { return a.Err == nil && a.Piece.Status == PieceRead }

func (a *Reading) equals(b *Reading) bool {
	return a.IsComplete() && b.IsComplete() && a.Piece.Digest == b.Piece.Digest
}

// differsFrom reports whether the records of this reading are known to differ from those of reading b, which must be
// complete.
func (a *Reading) differsFrom(b *Reading) bool {
	if a.IsComplete() && !a.equals(b) {
		return true
	}
	return a.Contradicted != nil && a.Contradicted.equals(b)
}

// winsDisputes reports whether this reading is taken as correct if no majority agrees.
func (a *Reading) winsDisputes() bool {
	return a.IsTrusted && a.IsVoter && a.IsComplete() && !a.Piece.Damaged
}

// Readings has a reading for each member of a group.
type Readings []*Reading

// Local returns the position of the local replica's reading, or -1 if that replica is no longer a member.
func (readings Readings) Local() int {
	return slices.IndexFunc(readings, func(a *Reading) bool { return a.IsLocal })
}

// Judge returns a verdict for each reading. It also returns the reference, which is the reading that the others are
// judged against: a reading of the majority, or else the trusted one, or else the first complete one. The reference is
// nil if no reading is complete.
func (readings Readings) Judge() (verdicts []Verdict, reference *Reading) {
	reference, isMajority := readings.reference()
	disagree := slices.ContainsFunc(readings, func(a *Reading) bool { return a.differsFrom(reference) })
	isSettledByTrust := disagree && reference.winsDisputes()
	decided := isMajority || isSettledByTrust
	for _, a := range readings {
		var v Verdict
		switch {
		case a.Err != nil:
			v.Reason = a.Err.Error()
			v.NeedsCopy = a.needsCopy()
		case !a.IsComplete() && !a.differsFrom(reference):
			v.Finding = Unreadable
		case decided && a.equals(reference):
			v.Finding = Equal
		case decided:
			v.Finding = Different
		case disagree:
			v.Finding = Disputed
		default:
			v.Reason = "no majority of the replicas could be read"
		}
		verdicts = append(verdicts, v)
	}
	return verdicts, reference
}

// reference returns the reading that the others are judged against, as described at Judge, and whether a majority of
// the voters agrees with it.
func (readings Readings) reference() (reference *Reading, isMajority bool) {
	for _, a := range readings {
		voters, equalVoters := 0, 0
		for _, b := range readings {
			if b.IsVoter {
				voters++
			}
			if b.IsVoter && a.equals(b) {
				equalVoters++
			}
		}
		if equalVoters > voters/2 && !a.isInDoubt(readings) {
			return a, true
		}
		isFirstComplete := reference == nil && a.IsComplete()
		if isFirstComplete || a.winsDisputes() {
			reference = a
		}
	}
	return reference, false
}

// ToCrossCheck returns the damaged replicas whose readable records must be compared with the reference before Judge is
// called. The reference is the reading that the others are judged against. The check is made only if the undamaged
// replicas form no majority, or may have copied their records from each other. Without this check, a snapshot could
// overwrite a damaged replica's good records with wrong ones.
func (readings Readings) ToCrossCheck() (damaged Readings, reference *Reading) {
	reference, isMajority := readings.reference()
	if reference == nil {
		return nil, nil
	}
	if isMajority && !reference.mayBeCopied(readings) {
		return nil, reference
	}
	for _, a := range readings {
		if a.Err == nil && !a.IsComplete() {
			damaged = append(damaged, a)
		}
	}
	return damaged, reference
}

// Outcome is what a replica is told after a comparison. Its fields are those of transport.Outcome, which describes them.
type Outcome struct {
	Different bool
	Unanimous bool
	Lo, Hi    []byte
}

// Outcome returns what to tell the replica of reading a, which has the given finding in the compared range.
func (readings Readings) Outcome(a *Reading, finding Finding, compared statestore.KeyRange) Outcome {
	if a.Piece.Unconfirmed && a.isUnanimous(readings) {
		return Outcome{Unanimous: true, Lo: compared.Lo, Hi: compared.Hi}
	}
	return Outcome{Different: finding == Different}
}

// Patience decides how long a comparison waits for replicas that have not reached the checkpoint.
type Patience struct {
	// Grace limits how long it waits for the other replicas once a majority agrees.
	Grace time.Duration
	// agreedAt is when a majority first agreed, and the local replica had answered.
	agreedAt time.Time
}

// Step is called after each round of reads. It reports whether the comparison goes on with the readings that it has.
func (p *Patience) Step(now time.Time, readings Readings) (isOver bool) {
	awaitsLocal := slices.ContainsFunc(readings, func(a *Reading) bool { return a.IsLocal && a.IsPending() })
	if _, isMajority := readings.reference(); isMajority && p.agreedAt.IsZero() && !awaitsLocal {
		p.agreedAt = now
	}
	if !slices.ContainsFunc(readings, (*Reading).IsPending) {
		return true
	}
	return !p.agreedAt.IsZero() && now.Sub(p.agreedAt) > p.Grace
}

// SkipUnreadable returns the key at which the comparison of a range continues if no replica could complete its read.
// That is the end of the unreadable range at which the local replica stopped, or nil if nothing of the range is left.
// It returns false if that replica does not know where its damage ends.
func SkipUnreadable(keys statestore.KeyRange, stoppedAt []byte, unreadable []statestore.KeyRange) (next []byte, ok bool) {
	for _, badRange := range unreadable {
		switch {
		case badRange.Hi == nil, keys.Hi != nil && bytes.Compare(badRange.Hi, keys.Hi) >= 0:
			return nil, true
		case bytes.Compare(badRange.Hi, stoppedAt) > 0:
			return badRange.Hi, true
		}
	}
	return nil, false
}

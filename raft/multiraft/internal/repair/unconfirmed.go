package repair

import (
	"bytes"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// If a replica copies data from a second one, and no third replica has confirmed that data, it may duplicate a wrong
// record. The two replicas with that record would then outvote the correct one. The "unconfirmed" mark prevents this:
//
//   - A replica is marked before it accepts such a copy. For a snapshot, the sender is marked too.
//   - A marked replica cannot confirm other copies, so a copy that relies on it is marked as well.
//   - A majority that includes a marked replica cannot outvote a voter, nor a learner unless all voters agree. The
//     difference is reported as a dispute.
//   - The mark is cleared when comparisons have shown that all voters agree on all keys.
//
// A copy from the only replica that applies the log has nobody to outvote, and usually needs no mark. But if the receiver
// can read nothing, its store may have set the old files aside, and keeps them only while a replica has a mark. So such
// a receiver marks itself after every copy without a witness.

// unwitnessedCopy returns the action for records that no witness has confirmed. mayOutvote is true if there is a third
// replica that the two copies could outvote.
func unwitnessedCopy(mayOutvote bool) Action {
	if mayOutvote {
		return CopyUnconfirmed
	}
	return CopyUnmarked
}

// Snapshot is what the sender of a snapshot says about it.
type Snapshot struct {
	// SenderIsMarked is true if the sender is marked as unconfirmed.
	SenderIsMarked bool
	// IsWitnessed is true if witnesses have confirmed all records.
	IsWitnessed bool
}

// MarksReceiver reports whether a receiver with these unreadable ranges must be marked before it installs the snapshot.
func (s Snapshot) MarksReceiver(unreadable []statestore.KeyRange) bool {
	if s.SenderIsMarked {
		return true
	}
	return !s.IsWitnessed && coversAllKeys(unreadable)
}

// coversAllKeys reports whether a replica with these unreadable ranges can read nothing.
func coversAllKeys(unreadable []statestore.KeyRange) bool {
	return len(unreadable) == 1 && len(unreadable[0].Lo) == 0 && unreadable[0].Hi == nil
}

// Confirmation tracks the keys on which all voters have agreed since the replica was marked or the process started.
// The zero value has no keys.
type Confirmation struct {
	// upTo is the first key on which the voters have not agreed yet.
	upTo []byte
}

// Extend adds a range unless that would leave a gap, and reports whether all keys are covered.
func (c *Confirmation) Extend(lo, hi []byte) (isComplete bool) {
	if bytes.Compare(lo, c.upTo) > 0 {
		return false
	}
	if bytes.Compare(hi, c.upTo) > 0 {
		c.upTo = bytes.Clone(hi)
	}
	return hi == nil
}

// mayBeCopied reports whether any replica that agrees with this reading is marked as unconfirmed.
func (a *Reading) mayBeCopied(readings Readings) bool {
	return slices.ContainsFunc(readings, func(b *Reading) bool { return b.Piece.Unconfirmed && b.equals(a) })
}

// isInDoubt reports whether a replica disagrees with this reading, while those that agree with it may have copied from
// each other. A learner counts too, because it may have the last right copy of a voter that is down.
func (a *Reading) isInDoubt(readings Readings) bool {
	copied := a.mayBeCopied(readings)
	return copied && !a.isUnanimous(readings) && slices.ContainsFunc(readings, func(b *Reading) bool { return b.differsFrom(a) })
}

// isUnanimous reports whether all voters agree with this reading.
func (a *Reading) isUnanimous(readings Readings) bool {
	return !slices.ContainsFunc(readings, func(b *Reading) bool { return b.IsVoter && !b.equals(a) })
}

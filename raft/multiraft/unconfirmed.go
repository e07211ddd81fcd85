package multiraft

import (
	"bytes"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// If a replica copies data from a second one, and no third replica has confirmed that data, it may duplicate a wrong
// record. The two replicas with that record would then outvote the correct one. The "unconfirmed" mark prevents this:
//
//   - A replica is marked before it accepts such a copy. For a snapshot, the sender is marked too.
//   - A marked replica cannot confirm other copies, so a copy that relies on it is marked as well.
//   - A majority that includes a marked replica cannot outvote a voter. The difference is reported as a dispute.
//   - The mark is cleared when comparisons have shown that all voters agree on all keys.
//
// A copy from the only replica that applies the log has nobody to outvote, and usually needs no mark. But if the receiver
// can read nothing, its store may have set the old files aside, and keeps them only while a replica has a mark. So such
// a receiver marks itself after every copy without a witness.

// confirmation tracks the keys on which all voters have agreed since the replica was marked or the process started.
type confirmation struct {
	// mu guards upTo.
	mu sync.Mutex
	// upTo is the first key on which the voters have not agreed yet.
	upTo []byte
}

// noteUnconfirmedCopy must be called before data is copied without confirmation. mayOutvote is true if there is a third
// replica that the two copies could outvote.
func (r *replica) noteUnconfirmedCopy(mayOutvote bool) {
	r.worker.h.stats.unconfirmedCopies.Add(1)
	if mayOutvote {
		r.markUnconfirmed()
	}
}

func (r *replica) markUnconfirmed() {
	r.repair.confirmation.restart()
	// Continue after an error, because the group may need the copy even if this disk is full.
	if err := r.state.SetUnconfirmed(true); err != nil {
		r.worker.h.log.Warn("could not record that a copy is unconfirmed", "group", r.key.Group, "err", err)
	}
}

// noteUnanimous is called if all voters have the same records in [lo, hi). It clears the mark once that is known of all
// keys.
func (r *replica) noteUnanimous(lo, hi []byte) error {
	if r.state.Unconfirmed() && r.repair.confirmation.extend(lo, hi) {
		return r.state.SetUnconfirmed(false)
	}
	return nil
}

// coversAllKeys reports whether a replica with these unreadable ranges can read nothing.
func coversAllKeys(unreadable []statestore.KeyRange) bool {
	return len(unreadable) == 1 && len(unreadable[0].Lo) == 0 && unreadable[0].Hi == nil
}

func (c *confirmation) restart() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.upTo = nil
}

// extend adds a range unless that would leave a gap, and reports whether all keys are covered.
func (c *confirmation) extend(lo, hi []byte) (isComplete bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if bytes.Compare(lo, c.upTo) > 0 {
		return false
	}
	if bytes.Compare(hi, c.upTo) > 0 {
		c.upTo = bytes.Clone(hi)
	}
	return hi == nil
}

// mayBeCopied reports whether any replica that agrees with this reading is marked as unconfirmed.
func (a *reading) mayBeCopied(readings []*reading) bool {
	return slices.ContainsFunc(readings, func(b *reading) bool { return b.piece.Unconfirmed && b.equals(a) })
}

// isInDoubt reports whether a voter disagrees with this reading, while the replicas that agree with it may have copied
// from each other.
func (a *reading) isInDoubt(readings []*reading) bool {
	copied := a.mayBeCopied(readings)
	return copied && slices.ContainsFunc(readings, func(b *reading) bool { return b.isVoter && b.differsFrom(a) })
}

// isUnanimous reports whether all voters agree with this reading.
func (a *reading) isUnanimous(readings []*reading) bool {
	return !slices.ContainsFunc(readings, func(b *reading) bool { return b.isVoter && !b.equals(a) })
}

package multiraft

import (
	"bytes"
	"slices"
	"sync"
)

// A copy that no third replica has confirmed may duplicate a wrong record, and its two holders would then outvote the
// replica that is right. So every replica that takes such a copy is marked first, and so is the sender of a snapshot.
// A marked replica confirms no further copy, which passes the mark on. A majority that includes one outvotes no voter,
// and the difference becomes a dispute. The mark ends when all voters have agreed on all keys.

// confirmation is how far the voters have agreed since the replica was marked, or since the process started.
type confirmation struct {
	mu sync.Mutex // guards upTo
	// upTo is the first key on which they have not agreed yet.
	upTo []byte
}

// noteUnconfirmedCopy must precede a copy without a witness. mayOutvote is true if a third replica keeps its state.
func (r *replica) noteUnconfirmedCopy(mayOutvote bool) {
	r.worker.h.stats.unconfirmedCopies.Add(1)
	if mayOutvote {
		r.markUnconfirmed()
	}
}

func (r *replica) markUnconfirmed() {
	r.repair.confirmation.restart()
	if err := r.state.SetUnconfirmed(true); err != nil { // The group may need the copy even if this disk is full.
		r.worker.h.log.Warn("could not record that a copy is unconfirmed", "group", r.key.Group, "err", err)
	}
}

// noteUnanimous is called if all voters have the same records in [lo, hi).
func (r *replica) noteUnanimous(lo, hi []byte) error {
	if r.state.Unconfirmed() && r.repair.confirmation.extend(lo, hi) {
		return r.state.SetUnconfirmed(false)
	}
	return nil
}

func (c *confirmation) restart() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.upTo = nil
}

// extend adds a range unless that would leave a gap, and reports whether all keys are covered.
func (c *confirmation) extend(lo, hi []byte) (complete bool) {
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

// mayBeCopied reports whether a marked replica is among those that agree with a.
func (a *reading) mayBeCopied(readings []*reading) bool {
	return slices.ContainsFunc(readings, func(b *reading) bool { return b.piece.Unconfirmed && b.equals(a) })
}

// isInDoubt reports whether a voter differs from a, while those that agree with a may have copied from each other.
func (a *reading) isInDoubt(readings []*reading) bool {
	copied := a.mayBeCopied(readings)
	return copied && slices.ContainsFunc(readings, func(b *reading) bool { return b.voter && b.differsFrom(a) })
}

// isUnanimous reports whether all voters agree with a.
func (a *reading) isUnanimous(readings []*reading) bool {
	return !slices.ContainsFunc(readings, func(b *reading) bool { return b.voter && !b.equals(a) })
}

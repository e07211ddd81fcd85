package statestore

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// KeyRange is the range [Lo, Hi) of a replica's keys. A nil bound means no bound.
type KeyRange struct{ Lo, Hi []byte }

// Unreadable returns the sorted, disjoint ranges in which reads may fail. A Patch of each
// of them repairs the replica. The result may be empty for a damaged replica, if the damage has not been
// located or if only a whole snapshot can repair it. The call does not read the disk.
func (r *Replica) Unreadable() (ranges []KeyRange) {
	if !r.Damaged() {
		return nil
	}
	for _, s := range r.engine.damageRecord().unreadable().Within(span.Of(r.prefix, r.end)) {
		var keyRange KeyRange
		if len(s.Lo) > prefixBytes {
			keyRange.Lo = bytes.Clone(s.Lo[prefixBytes:])
		}
		if span.Less(s.Hi, r.end) {
			keyRange.Hi = bytes.Clone(s.Hi[prefixBytes:])
		}
		ranges = append(ranges, keyRange)
	}
	return ranges
}

// Patch replaces a range of a replica's keys. The caller must supply the records that the range should have at the
// replica's applied index. A Patch keeps little in memory. Only one goroutine may use it at a time. It must be ended
// with Finish or Abort.
type Patch struct {
	replica *Replica
	raw     rawInstall
	// remaining is the part of the range after the last key that was added.
	remaining span.Span
	// fullKey is scratch memory for a key with its prefix.
	fullKey []byte
	// err is the first failure. All later calls return it.
	err   error
	ended bool
}

var errPatchEnded = errors.New("the patch has ended")

// NewPatch starts to receive the content of a range, which need not be one that Unreadable has returned.
func (r *Replica) NewPatch(keys KeyRange) *Patch {
	lo, hi := r.bounds(keys.Lo, keys.Hi)
	target := span.Of(r.key(keys.Lo), hi)
	p := &Patch{replica: r, raw: r.engine.newPatch(target), remaining: span.Of(lo, hi)}
	if target.IsEmpty() {
		p.err = fmt.Errorf("%w: the range from %q to %q is empty", ErrBadStream, keys.Lo, keys.Hi)
	}
	return p
}

// Add adds a record, and does not keep its memory. The error is ErrBadStream if the keys do not ascend or lie outside
// the range.
func (p *Patch) Add(key, value []byte) error {
	p.fullKey = append(append(p.fullKey[:0], p.replica.prefix...), key...)
	if p.err == nil && !p.remaining.Contains(p.fullKey) {
		p.err = fmt.Errorf("%w: key %.100q is out of order or outside the range", ErrBadStream, key)
	}
	if p.err == nil {
		p.remaining.Lo = append(append(p.remaining.Lo[:0], p.fullKey...), 0)
		p.err = p.raw.add(p.fullKey, value)
	}
	return p.failure()
}

// Finish makes the applied index durable, and then replaces the range atomically and
// durably. Nothing may be committed to the replica during the call. Open views are not
// affected. Patching the last unreadable range removes the replica's mark, unless it is
// marked as different.
//
// Nothing has changed after ErrBadStream, ErrNoRoom, ErrNoState, or an error for which IsDamage is true.
// Such a damage error means that the applied record cannot be read.
func (p *Patch) Finish() error {
	if p.err == nil {
		p.err = p.raw.finish()
	}
	if p.err != nil {
		return p.failure()
	}
	p.ended = true
	p.err = errPatchEnded
	return nil
}

// Abort discards what was added. It has no effect after a successful Finish.
func (p *Patch) Abort() error {
	if p.ended {
		return nil
	}
	p.ended = true
	p.err = errPatchEnded
	return p.raw.abort()
}

func (p *Patch) failure() error {
	if p.err == nil {
		return nil
	}
	return fmt.Errorf("patch group %d: %w", p.replica.id.Group, p.err)
}

// appliedToKeep returns the applied record of the replica that contains the span target. A patch must not
// change that record.
func appliedToKeep(e engine, target span.Span) ([]byte, error) {
	value, ok, err := e.get(target.Lo[:prefixBytes], nil)
	if err == nil && !ok {
		err = ErrNoState
	}
	return value, err
}

package pebblefiles

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// IsDamage reports whether a read failed because the disk returned something other than what was written.
func IsDamage(err error) bool {
	_, inBlob := errors.AsType[blobDamage](err)
	return inBlob || pebble.IsCorruptionError(err)
}

// AsDamage returns an error that wraps err, has the same text, and for which IsDamage is true.
func AsDamage(err error) error { return damageError{err} }

// damageError is an error for which IsDamage is true.
type damageError struct{ error }

func (e damageError) Unwrap() error { return e.error }

func (e damageError) Is(target error) bool { return target == pebble.ErrCorruption }

// ErrKnownDamage is the error of a read that was not even tried, because its block has failed before.
var ErrKnownDamage = errors.New("the block is known to be damaged")

// Damage describes the unreadable parts of a file.
type Damage struct {
	// Spans include the readable key on each side of a damaged block. An iterator reads one key beyond its bounds,
	// and an excise does too.
	Spans span.Set
	// InFilter is true if the Bloom filter or the list of separated values is damaged, which loses no record.
	InFilter bool
	// InBlob is true for a blob file. Its spans do not include the readable key on each side.
	InBlob bool
	// Offsets are the positions of damaged blocks in the file.
	Offsets []int64
	// Cause is the first failure.
	Cause error
}

// Exists reports whether any part of the file is damaged.
func (d Damage) Exists() bool { return len(d.Spans) > 0 || d.InFilter }

package rsm

import (
	"bytes"
	"cmp"
	"fmt"
	"iter"
	"time"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Limits of one command. They decide its outcome, so all replicas must use the same values.
const (
	keyBytesMax     = 64<<10 - 1
	changesBytesMax = 64 << 20
	// changeOverheadBytes is added to the size of each change, so that the number of changes is limited too.
	changeOverheadBytes = 32
)

// View is a consistent snapshot of the keys and values of a group. It is valid only during the function to which it was
// passed, and is not safe for concurrent use. Values are copies, which the caller may keep and change.
//
// Its methods return no errors. If the disk fails, they return nothing, and the function's work is
// discarded: Read returns the error, and a replica that applies a command halts until it is repaired.
type View struct {
	// get is nil once the view is no longer valid.
	get     func(key []byte) ([]byte, bool, error)
	newIter func(lo, hi []byte) *statestore.Iter
	// changes holds the writes of the command that is being applied.
	changes changes
	// key is scratch space.
	key []byte
	// err is the first error from the store.
	err error
}

// State is what a command reads and changes. It sees its own changes. The rules of View apply.
type State struct {
	View
	// stamp is the command's time in Unix milliseconds.
	stamp int64
	// bytes is the size of the changes.
	bytes int
	// limitErr describes the first limit that the command has exceeded.
	limitErr error
}

func (v *View) mustBeValid() {
	if v.get == nil {
		panic("rsm: a View or State is used outside the function that has got it")
	}
}

// storedKey returns the key in the store, which is valid until the next call.
func (v *View) storedKey(key string) []byte {
	v.key = append(append(v.key[:0], dataPrefix), key...)
	return v.key
}

// Get returns the value of a key, and whether the key exists.
func (v *View) Get(key string) (value []byte, ok bool) {
	v.mustBeValid()
	if c := v.changes.find(key); c != nil {
		return bytes.Clone(c.value), c.value != nil
	}
	value, ok, err := v.get(v.storedKey(key))
	v.err = cmp.Or(v.err, err)
	return value, ok
}

// Prefix iterates over the keys that begin with prefix, as Range does.
func (v *View) Prefix(prefix string) iter.Seq2[string, []byte] {
	end := []byte(prefix)
	for len(end) > 0 && end[len(end)-1] == 0xff {
		end = end[:len(end)-1]
	}
	if len(end) > 0 {
		end[len(end)-1]++
	}
	return v.Range(prefix, string(end))
}

// Range iterates in byte order over the keys from start up to, but not including, end. If end is empty, there is no
// upper bound. A command may change keys inside the loop. The loop still sees the keys as they were at its start.
func (v *View) Range(start, end string) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		v.mustBeValid()
		hi := []byte{dataPrefix + 1}
		if end != "" {
			if end <= start {
				return
			}
			hi = bytes.Clone(v.storedKey(end))
		}
		storeIter := v.newIter(v.storedKey(start), hi)
		defer func() { v.err = cmp.Or(v.err, storeIter.Close()) }()
		merge(storeIter, v.changes.sortedInRange(start, end), yield)
	}
}

// merge yields the stored keys with the changes applied.
func merge(storeIter *statestore.Iter, changes []change, yield func(string, []byte) bool) {
	for hasStored := storeIter.First(); hasStored || len(changes) > 0; {
		var key string
		if hasStored {
			key = string(storeIter.Key()[1:])
		}
		isStoredFirst := len(changes) > 0 && hasStored && key < changes[0].key
		if len(changes) == 0 || isStoredFirst {
			if !yield(key, bytes.Clone(storeIter.Value())) {
				return
			}
			hasStored = storeIter.Next()
			continue
		}
		c := changes[0]
		changes = changes[1:]
		if hasStored && key == c.key {
			hasStored = storeIter.Next()
		}
		if c.value != nil && !yield(c.key, bytes.Clone(c.value)) {
			return
		}
	}
}

// Set sets a key to a copy of value. Keys have up to 65,535 bytes, and the changes of a command up to
// 64 MiB. Beyond that the command is rejected with ErrTooLarge.
func (s *State) Set(key string, value []byte) { s.change(key, s.changes.copyValue(value)) }

// Delete removes a key, if it exists.
func (s *State) Delete(key string) { s.change(key, nil) }

func (s *State) change(key string, value []byte) {
	s.mustBeValid()
	s.bytes += len(key) + len(value) + changeOverheadBytes
	switch {
	case s.limitErr != nil:
	case len(key) > keyBytesMax:
		s.limitErr = fmt.Errorf("%w: a key has %d bytes, at most %d", ErrTooLarge, len(key), keyBytesMax)
	case s.bytes > changesBytesMax:
		s.limitErr = fmt.Errorf("%w: the command changes more than %d bytes", ErrTooLarge, changesBytesMax)
	}
	// Record the change even beyond a limit, because the command may loop until it sees the change.
	s.changes.put(key, value)
}

// Time returns the time at which the leader put the command into the log, in UTC and whole milliseconds. Use it in
// place of time.Now, because it is the same at all replicas. It is the median of the members' clocks,
// and goes back if they do.
func (s *State) Time() time.Time { return time.UnixMilli(s.stamp).UTC() }

// reset forgets the changes.
func (s *State) reset() {
	s.changes.reset()
	s.bytes = 0
	s.limitErr = nil
}

// writeTo adds the changes to a batch.
func (s *State) writeTo(b *statestore.Batch) {
	for _, c := range s.changes.list {
		if c.value == nil {
			b.Delete(s.storedKey(c.key))
		} else {
			b.Set(s.storedKey(c.key), c.value)
		}
	}
}

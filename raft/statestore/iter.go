package statestore

import "cmp"

// Iter iterates over keys of a replica in order. A new Iter has no position: call
// First, Last or a Seek method first. Key and Value are valid until the next
// move. Only one goroutine may use it at a time.
//
// After a move has failed, all further moves fail, and Error and Close return the cause. A move to a key whose value is
// unreadable fails too.
type Iter struct {
	replica *Replica
	raw     rawIter
	// seekKey is scratch memory for a key with its prefix.
	seekKey []byte
	// value is the value of the current key.
	value []byte
	// err is the first failure. Pebble forgets it with the next seek.
	err error
	// batch is the batch that the iterator reads, or nil.
	batch *Batch
	// skipsValues is true if moves do not read the value.
	skipsValues bool
}

func newIter(r *Replica, lo, hi []byte, open func(lo, hi []byte) (rawIter, error)) *Iter {
	raw, err := open(r.bounds(lo, hi))
	if err != nil {
		raw = brokenIter{err}
	}
	return &Iter{replica: r, raw: raw}
}

// First moves to the first key. Like all moves it returns false if there is none.
func (i *Iter) First() bool { return i.err == nil && i.finishMove(i.raw.First()) }

// Last moves to the last key.
func (i *Iter) Last() bool { return i.err == nil && i.finishMove(i.raw.Last()) }

// Next moves to the next key.
func (i *Iter) Next() bool { return i.err == nil && i.finishMove(i.raw.Next()) }

// Prev moves to the previous key.
func (i *Iter) Prev() bool { return i.err == nil && i.finishMove(i.raw.Prev()) }

// SeekGE moves to the first key greater than or equal to key.
func (i *Iter) SeekGE(key []byte) bool {
	return i.err == nil && i.finishMove(i.raw.SeekGE(i.fullKey(key)))
}

// SeekLT moves to the last key less than key.
func (i *Iter) SeekLT(key []byte) bool {
	return i.err == nil && i.finishMove(i.raw.SeekLT(i.fullKey(key)))
}

// finishMove reads the value after a move, and records a failure. It reports whether there is a current key.
func (i *Iter) finishMove(found bool) bool {
	i.value = nil
	if found && !i.skipsValues {
		i.value = i.raw.Value()
	}
	if found && (i.value != nil || i.raw.Error() == nil) {
		return true
	}
	i.err = i.raw.Error()
	if i.batch != nil {
		i.batch.recordError(i.err)
	}
	return false
}

func (i *Iter) fullKey(key []byte) []byte {
	i.seekKey = append(append(i.seekKey[:0], i.replica.prefix...), key...)
	return i.seekKey
}

// Valid reports whether the iterator is at a key.
func (i *Iter) Valid() bool { return i.err == nil && i.raw.Valid() }

// Key returns the current key.
func (i *Iter) Key() []byte { return i.raw.Key()[prefixBytes:] }

// Value returns the current value.
func (i *Iter) Value() []byte { return i.value }

// Error returns the error that stopped the iterator, or nil if it reached the
// end.
func (i *Iter) Error() error { return i.raw.Error() }

// Close releases the iterator and returns its Error.
func (i *Iter) Close() error { return cmp.Or(i.err, i.raw.Close()) }

// brokenIter takes the place of an iterator that could not be created.
type brokenIter struct{ err error }

func (b brokenIter) First() bool        { return false }
func (b brokenIter) Last() bool         { return false }
func (b brokenIter) Next() bool         { return false }
func (b brokenIter) Prev() bool         { return false }
func (b brokenIter) SeekGE([]byte) bool { return false }
func (b brokenIter) SeekLT([]byte) bool { return false }
func (b brokenIter) Valid() bool        { return false }
func (b brokenIter) Key() []byte        { return nil }
func (b brokenIter) Value() []byte      { return nil }
func (b brokenIter) Error() error       { return b.err }
func (b brokenIter) Close() error       { return b.err }

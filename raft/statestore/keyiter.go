package statestore

import "github.com/cockroachdb/pebble/v2"

// NewKeyIter is like NewIter, but its Value is always nil. It reads no blob file, so it does not notice whether a value
// is unreadable.
func (v *View) NewKeyIter(lo, hi []byte) *Iter {
	it := v.NewIter(lo, hi)
	it.skipsValues = true
	return it
}

// TableBytes estimates how much of a table the iterator had to read for the current key: the key, and the value unless
// it is in a blob file or in memory.
func (i *Iter) TableBytes() int { return len(i.Key()) + inlineValueBytes(i.raw) }

func inlineValueBytes(raw rawIter) int {
	switch it := raw.(type) {
	case *mergedIter:
		if !it.onItem {
			return inlineValueBytes(it.base)
		}
	case *guardedIter:
		return inlineValueBytes(it.rawIter)
	case *pebble.Iterator:
		return len(it.LazyValue().ValueOrHandle)
	}
	return 0
}

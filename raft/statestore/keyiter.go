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
	if it := pebbleSource(raw); it != nil {
		return len(it.LazyValue().ValueOrHandle)
	}
	return 0
}

// ValueUpTo returns the size of the current value. It also reads and returns the value, if that has at most bytesMax
// bytes. The value is valid until the next move.
func (i *Iter) ValueUpTo(bytesMax int) (value []byte, size int, err error) {
	if it := pebbleSource(i.raw); it != nil {
		if lazy := it.LazyValue(); lazy.Len() > bytesMax {
			return nil, lazy.Len(), nil
		}
	}
	value = i.raw.Value()
	if len(value) > bytesMax {
		return nil, len(value), nil
	}
	return value, len(value), i.raw.Error()
}

// pebbleSource returns the Pebble iterator from which the current key comes, or nil if it comes from memory.
func pebbleSource(raw rawIter) *pebble.Iterator {
	switch it := raw.(type) {
	case *mergedIter:
		if !it.onItem {
			return pebbleSource(it.base)
		}
	case *guardedIter:
		return pebbleSource(it.rawIter)
	case *pebble.Iterator:
		return it
	}
	return nil
}

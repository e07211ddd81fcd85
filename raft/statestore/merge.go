package statestore

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"
)

// mergedIter iterates over the items of a memtable on top of Pebble's content. The key of a seek must have the
// replica's prefix.
type mergedIter struct {
	base rawIter
	// prefix is the replica's prefix.
	prefix []byte
	items  []memtable.Item
	// scan delivers more items. It is nil if items is complete.
	scan *bufferScan
	// release releases the memtable. It is nil if the iterator does not own the memtable.
	release func()

	// position is an index into items. It is at or after the current key when moving forward,
	// and at or before it when moving backward.
	position int
	// isBackward is true if the last move was backward.
	isBackward bool
	// onItem is true if the current key is items[position].
	onItem bool
	// valid is true if there is a current key.
	valid bool
	// fullKey is the current key with its prefix, if onItem is true.
	fullKey []byte
	// seekKey is scratch memory.
	seekKey []byte
}

// newMergedIter returns an iterator over the keys of the iterator base, in which the given items take precedence.
// Closing it calls the function release.
func newMergedIter(base rawIter, prefix []byte, items []memtable.Item, release func()) rawIter {
	if len(items) == 0 {
		if release != nil {
			release()
		}
		return base
	}
	return &mergedIter{base: base, prefix: prefix, items: items, release: release}
}

func (m *mergedIter) First() bool {
	m.base.First()
	if m.scan != nil {
		m.items = m.scan.begin(m.scan.lo)
	}
	m.position = 0
	m.isBackward = false
	return m.choose()
}

func (m *mergedIter) Last() bool {
	m.base.Last()
	if m.scan != nil {
		m.items = m.scan.beginBackward(nil)
	}
	m.position = len(m.items) - 1
	m.isBackward = true
	return m.choose()
}

func (m *mergedIter) SeekGE(key []byte) bool {
	m.base.SeekGE(key)
	bareKey := key[prefixBytes:]
	if m.scan != nil {
		m.items = m.scan.begin(bareKey)
	}
	m.position = len(memtable.ItemsBefore(m.items, bareKey))
	m.isBackward = false
	return m.choose()
}

func (m *mergedIter) SeekLT(key []byte) bool {
	m.base.SeekLT(key)
	bareKey := key[prefixBytes:]
	if m.scan != nil {
		m.items = m.scan.beginBackward(bareKey)
	}
	m.position = len(memtable.ItemsBefore(m.items, bareKey)) - 1
	m.isBackward = true
	return m.choose()
}

func (m *mergedIter) Next() bool {
	if m.isBackward {
		if !m.valid {
			return m.First() // The iterator was before the first key.
		}
		m.seekKey = append(append(m.seekKey[:0], m.Key()...), 0)
		return m.SeekGE(m.seekKey)
	}
	if !m.valid {
		return false
	}
	m.step(1)
	return m.choose()
}

func (m *mergedIter) Prev() bool {
	if !m.isBackward {
		if !m.valid {
			return m.Last() // The iterator was after the last key.
		}
		m.seekKey = append(m.seekKey[:0], m.Key()...)
		return m.SeekLT(m.seekKey)
	}
	if !m.valid {
		return false
	}
	m.step(-1)
	return m.choose()
}

// step moves past the current key in the current direction.
func (m *mergedIter) step(direction int) {
	if !m.onItem {
		m.stepBase()
		return
	}
	if m.base.Valid() && string(m.base.Key()[prefixBytes:]) == string(m.items[m.position].Key) {
		m.stepBase()
	}
	m.position += direction
}

func (m *mergedIter) stepBase() {
	if m.isBackward {
		m.base.Prev()
	} else {
		m.base.Next()
	}
}

// choose selects the next current key from m.items and m.base. An item hides the same key in m.base. If the item is a
// deletion, both are skipped.
func (m *mergedIter) choose() bool {
	direction := 1
	if m.isBackward {
		direction = -1
	}
	for {
		hasItem := m.position >= 0 && m.position < len(m.items)
		if !hasItem && m.scan != nil && m.scan.next != nil {
			m.takeWindow()
			continue
		}
		hasBaseKey := m.base.Valid()
		if !hasBaseKey && m.base.Error() != nil {
			m.valid = false
			return false
		}
		m.valid = hasItem || hasBaseKey
		if !hasItem {
			m.onItem = false
			return m.valid
		}
		item := &m.items[m.position]
		if hasBaseKey {
			key := m.base.Key()[prefixBytes:]
			if c := bytes.Compare(item.Key, key) * direction; c > 0 {
				m.onItem = false
				return true
			}
		}
		m.onItem = true
		if !item.Deleted {
			m.fullKey = append(append(m.fullKey[:0], m.prefix...), item.Key...)
			return true
		}
		m.step(direction)
	}
}

// takeWindow replaces m.items with the next window in the current direction.
func (m *mergedIter) takeWindow() {
	if m.isBackward {
		m.items = m.scan.takeBackward()
		m.position = len(m.items) - 1
	} else {
		m.items = m.scan.take()
		m.position = 0
	}
}

func (m *mergedIter) Valid() bool { return m.valid }

func (m *mergedIter) Key() []byte {
	if m.onItem {
		return m.fullKey
	}
	return m.base.Key()
}

func (m *mergedIter) Value() []byte {
	if m.onItem {
		return m.items[m.position].Value
	}
	return m.base.Value()
}

func (m *mergedIter) Error() error { return m.base.Error() }

func (m *mergedIter) Close() error {
	if m.release != nil {
		m.release()
		m.release = nil
	}
	return m.base.Close()
}

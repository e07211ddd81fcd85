package store

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
)

// Each change of a key links to the previous one. If a read of an old revision followed the whole chain, it would
// load every later value of the key. So the index has shortcuts to some of the changes, and the read starts at the
// first shortcut after its revision. A missing shortcut only makes the read follow more links. Histories that were
// stored below feature level 5 have none.
const (
	// shortcutEvery is the average number of small changes of a key from one shortcut to the next.
	shortcutEvery = 16
	// shortcutBytes is the size of a value above which its change always gets a shortcut.
	shortcutBytes = 32 << 10
)

// shortcutKey returns the index key of the shortcut to a change.
func shortcutKey(key []byte, p historyPosition) []byte {
	b := binary.AppendUvarint([]byte{shortcuts}, uint64(len(key)))
	return append(append(b, key...), p.key()...)
}

// needsShortcut reports whether a change of the given size gets a shortcut. Small changes are picked by a hash of
// their position. Picking every 16th version or revision could miss all changes of a key: its version restarts whenever
// it is deleted, and its revisions may follow any pattern.
func needsShortcut(p historyPosition, bytes int) bool {
	return bytes > shortcutBytes || xxhash.Sum64(p.key())%shortcutEvery == 0
}

// addShortcut adds a shortcut to a new change, if it needs one. The first change of a key never does.
func (e *etcd) addShortcut(c *change) {
	if c.previous.revision != 0 && needsShortcut(c.position, len(c.value)) {
		e.index.Put(shortcutKey(c.key, c.position), nil)
	}
}

// forget removes a change of a key from the history, together with its shortcut.
func (e *etcd) forget(key []byte, p historyPosition) {
	bytesBefore := e.tables.Bytes()
	e.history.Delete(p.key())
	if removedBytes := bytesBefore - e.tables.Bytes(); removedBytes > 0 && needsShortcut(p, removedBytes) {
		e.index.Delete(shortcutKey(key, p))
	}
}

// earliestAfter returns the position of the first shortcut of a key after a revision. The argument latest is a change
// of the key after that revision, and is returned if no shortcut comes before it.
func (e *etcd) earliestAfter(key []byte, revision int64, latest historyPosition) historyPosition {
	from, position := shortcutKey(key, historyPosition{revision: revision + 1}), latest
	e.index.Each(from, shortcutKey(key, latest), func(shortcut, _ []byte) bool {
		if len(shortcut) == len(from) {
			position = positionOf(shortcut[len(from)-positionBytes:])
		}
		return false
	})
	return position
}

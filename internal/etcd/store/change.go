package store

import (
	"encoding/binary"
	"math"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// An etcd is stored in two ordered maps. The history has the changes (puts and deletions) by revision. The index has the
// current keys, the leases and other entries, whose kinds these prefixes tell apart.
const (
	liveKeys    = 'k'
	deletedKeys = 'g'
	leases      = 'l'
	leaseEnds   = 'd'
	leasedKeys  = 'a'
	shortcuts   = 's'
)

// indexKey returns key with a one-letter prefix.
func indexKey(letter byte, key []byte) []byte {
	return append(append(make([]byte, 0, 1+len(key)), letter), key...)
}

// keyRange is a range of keys in etcd's notation. An empty end selects only key. An end of one zero byte selects key
// and all keys after it.
type keyRange struct{ key, end []byte }

func (s keyRange) contains(key []byte) bool {
	if len(s.end) == 0 {
		return string(key) == string(s.key)
	}
	return string(key) >= string(s.key) && (s.isOpenEnded() || string(key) < string(s.end))
}

// isOpenEnded reports whether the range has no upper bound.
func (s keyRange) isOpenEnded() bool { return string(s.end) == "\x00" }

// InRange reports whether key is in the range that starts at from and ends at end, in etcd's notation.
func InRange(from, end, key []byte) bool { return keyRange{from, end}.contains(key) }

// indexBounds returns the bounds of the range among the index keys with the given prefix.
func (s keyRange) indexBounds(letter byte) (from, to []byte) {
	from = indexKey(letter, s.key)
	switch string(s.end) {
	case "":
		return from, append(indexKey(letter, s.key), 0)
	case "\x00":
		return from, []byte{letter + 1}
	}
	return from, indexKey(letter, s.end)
}

// historyPosition identifies a change in the history. The zero value means no change.
type historyPosition struct {
	revision int64
	number   uint32
}

const positionBytes = 12

// historyEnd sorts after the keys of all positions.
var historyEnd = historyPosition{revision: math.MaxInt64}.key()

func (p historyPosition) key() []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(make([]byte, 0, positionBytes), uint64(p.revision)), p.number)
}

func positionOf(key []byte) historyPosition {
	if len(key) != positionBytes {
		return historyPosition{}
	}
	return historyPosition{int64(binary.BigEndian.Uint64(key)), binary.BigEndian.Uint32(key[8:])}
}

// change is a put or a deletion. It holds the resulting state of the key.
type change struct {
	position historyPosition
	// previous is the position of the key's previous change. It is stored only in the history, not in the index.
	previous       historyPosition
	createRevision int64
	// version is 0 for a deletion.
	version int64
	lease   int64
	key     []byte
	value   []byte
	// valueOmitted is true if value is missing and must be read from the history.
	valueOmitted bool
}

// smallBytesMax is the size up to which a value is also kept in the index, so that a list reads few pages.
const smallBytesMax = 512

func (c *change) exists() bool { return c.version != 0 }

// appendNumbers encodes the fields that index and history entries have in common. p is the change's own position in an
// index entry, and the position of the previous change in a history entry. trailingSize is the size of the value in an
// index entry, and the size of the key in a history entry. extraBytes is spare capacity for the caller.
func (c *change) appendNumbers(p historyPosition, trailingSize int64, extraBytes int) []byte {
	b := make([]byte, 0, 24+extraBytes)
	for _, n := range [...]int64{p.revision, int64(p.number), c.createRevision, c.version, c.lease, trailingSize} {
		b = binary.AppendVarint(b, n)
	}
	return b
}

func (c *change) readNumbers(r *reader, p *historyPosition) (trailingSize int64) {
	p.revision = r.int()
	p.number = uint32(r.int())
	c.createRevision = r.int()
	c.version = r.int()
	c.lease = r.int()
	return r.int()
}

// forIndex encodes the change for the index: the common fields, the size of the value, and the value if it is small.
func (c *change) forIndex() []byte {
	inlineValue := c.value
	if len(inlineValue) > smallBytesMax {
		inlineValue = nil
	}
	return append(c.appendNumbers(c.position, int64(len(c.value)), len(inlineValue)), inlineValue...)
}

func fromIndex(key, b []byte) change {
	c, r := change{key: key}, reader(b)
	size := c.readNumbers(&r, &c.position)
	c.value = r
	c.valueOmitted = size > int64(len(r))
	return c
}

// forHistory encodes the change for the history: the common fields, the size of the key, the key and the value.
func (c *change) forHistory() []byte {
	return append(append(c.appendNumbers(c.previous, int64(len(c.key)), len(c.key)+len(c.value)), c.key...), c.value...)
}

func fromHistory(position historyPosition, b []byte) change {
	c, r := change{position: position}, reader(b)
	c.key = r.bytes(c.readNumbers(&r, &c.previous))
	c.value = r
	return c
}

// currentState returns the current state of a key.
func (e *etcd) currentState(key []byte) change {
	b, _ := e.index.Get(indexKey(liveKeys, key))
	return fromIndex(key, b)
}

// changeAt returns the change at p. If the history has no such change, the result describes a missing key.
func (e *etcd) changeAt(p historyPosition) change {
	if p.revision == 0 {
		return change{}
	}
	b, _ := e.history.Get(p.key())
	return fromHistory(p, b)
}

// valueOf returns the value of a change.
func (e *etcd) valueOf(c *change) []byte {
	if c.valueOmitted {
		return e.changeAt(c.position).value
	}
	return c.value
}

// keyValue converts a change to etcd's KeyValue message, and counts it towards the size of the response.
func (e *etcd) keyValue(c *change, withValue bool) *mvccpb.KeyValue {
	kv := &mvccpb.KeyValue{Key: c.key, CreateRevision: c.createRevision, ModRevision: c.position.revision, Version: c.version, Lease: c.lease}
	if withValue {
		kv.Value = e.valueOf(c)
	}
	e.spendOnResponse(len(kv.Key) + len(kv.Value))
	return kv
}

// nextPosition allocates the position of the operation's next change.
func (e *etcd) nextPosition() historyPosition {
	e.changeCount++
	return historyPosition{e.revision + 1, e.changeCount - 1}
}

// write stores the change c. old is the current state of the key.
func (e *etcd) write(old, c *change) {
	c.previous = old.position
	if !old.exists() {
		deletedKey := indexKey(deletedKeys, c.key)
		if deletion, ok := e.index.Get(deletedKey); ok {
			c.previous = positionOf(deletion)
			e.index.Delete(deletedKey)
		}
	}
	e.history.Put(c.position.key(), c.forHistory())
	e.addShortcut(c)
	if c.exists() {
		e.index.Put(indexKey(liveKeys, c.key), c.forIndex())
	} else {
		e.index.Delete(indexKey(liveKeys, c.key))
		e.index.Put(indexKey(deletedKeys, c.key), c.position.key())
	}
	if old.lease != c.lease && old.lease != 0 {
		e.index.Delete(leasedKey(old.lease, c.key))
	}
	if old.lease != c.lease && c.lease != 0 {
		e.index.Put(leasedKey(c.lease, c.key), nil)
	}
}

// remove deletes a key that exists.
func (e *etcd) remove(old *change) { e.write(old, &change{position: e.nextPosition(), key: old.key}) }

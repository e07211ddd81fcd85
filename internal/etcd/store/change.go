package store

import (
	"encoding/binary"
	"math"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// The letters before the keys of the index.
const (
	liveKeys   = 'k'
	goneKeys   = 'g'
	leases     = 'l'
	leaseEnds  = 'd'
	leasedKeys = 'a'
	shortcuts  = 's'
)

// indexed is a key of the index.
func indexed(letter byte, key []byte) []byte {
	return append(append(make([]byte, 0, 1+len(key)), letter), key...)
}

// keyRange is a range of keys as requests give it: one key if end is empty, all from key on if end is a zero byte.
type keyRange struct{ key, end []byte }

func (s keyRange) has(key []byte) bool {
	if len(s.end) == 0 {
		return string(key) == string(s.key)
	}
	return string(key) >= string(s.key) && (s.isOpenEnded() || string(key) < string(s.end))
}

// isOpenEnded reports whether the range has all keys from its first one on.
func (s keyRange) isOpenEnded() bool { return string(s.end) == "\x00" }

// InRange reports whether a range, as requests give it, has a key.
func InRange(from, end, key []byte) bool { return keyRange{from, end}.has(key) }

// in returns the range in a part of the index.
func (s keyRange) in(letter byte) (from, to []byte) {
	switch from = indexed(letter, s.key); string(s.end) {
	case "":
		return from, append(indexed(letter, s.key), 0)
	case "\x00":
		return from, []byte{letter + 1}
	}
	return from, indexed(letter, s.end)
}

// historyPosition is where a change is in the history. The zero value is nowhere.
type historyPosition struct {
	revision int64
	number   uint32
}

const placeBytes = 12

// historyEnd is after all places.
var historyEnd = historyPosition{revision: math.MaxInt64}.key()

func (p historyPosition) key() []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(make([]byte, 0, placeBytes), uint64(p.revision)), p.number)
}

func placeOf(key []byte) historyPosition {
	if len(key) != placeBytes {
		return historyPosition{}
	}
	return historyPosition{int64(binary.BigEndian.Uint64(key)), binary.BigEndian.Uint32(key[8:])}
}

// change is a put or deletion of a key, and so the key as it is afterwards.
type change struct {
	at      historyPosition
	before  historyPosition // of the key's change before; the index does not have it
	created int64
	version int64 // 0: the key is deleted
	lease   int64
	key     []byte
	value   []byte
	large   bool // the value is only in the history
}

// smallBytesMax is the size up to which a value is also kept in the index, so that a list reads few pages.
const smallBytesMax = 512

func (c *change) exists() bool { return c.version != 0 }

// appendNumbers begins both forms of a change. Each has the place that its key does not tell.
func (c *change) appendNumbers(p historyPosition, last int64, room int) []byte {
	b := make([]byte, 0, 24+room)
	for _, n := range [...]int64{p.revision, int64(p.number), c.created, c.version, c.lease, last} {
		b = binary.AppendVarint(b, n)
	}
	return b
}

func (c *change) readNumbers(r *reader, p *historyPosition) (last int64) {
	p.revision, p.number = r.int(), uint32(r.int())
	c.created, c.version, c.lease = r.int(), r.int(), r.int()
	return r.int()
}

// forIndex is the numbers, the last of which is the size of the value, and then the value if it is small.
func (c *change) forIndex() []byte {
	small := c.value
	if len(small) > smallBytesMax {
		small = nil
	}
	return append(c.appendNumbers(c.at, int64(len(c.value)), len(small)), small...)
}

func fromIndex(key, b []byte) change {
	c, r := change{key: key}, reader(b)
	size := c.readNumbers(&r, &c.at)
	c.value, c.large = r, size > int64(len(r))
	return c
}

// forHistory is the numbers, the last of which is the size of the key, and then key and value.
func (c *change) forHistory() []byte {
	return append(append(c.appendNumbers(c.before, int64(len(c.key)), len(c.key)+len(c.value)), c.key...), c.value...)
}

func fromHistory(at historyPosition, b []byte) change {
	c, r := change{at: at}, reader(b)
	c.key = r.bytes(c.readNumbers(&r, &c.before))
	c.value = r
	return c
}

// live returns a key as it is now.
func (e *etcd) live(key []byte) change {
	b, _ := e.index.Get(indexed(liveKeys, key))
	return fromIndex(key, b)
}

// changeAt returns a change. If the history does not have it, the result is that of a key that does not exist.
func (e *etcd) changeAt(p historyPosition) change {
	if p.revision == 0 {
		return change{}
	}
	b, _ := e.history.Get(p.key())
	return fromHistory(p, b)
}

// valueOf returns the value of a change.
func (e *etcd) valueOf(c *change) []byte {
	if c.large {
		return e.changeAt(c.at).value
	}
	return c.value
}

// keyValue is a change as clients get it.
func (e *etcd) keyValue(c *change, withValue bool) *mvccpb.KeyValue {
	kv := &mvccpb.KeyValue{Key: c.key, CreateRevision: c.created, ModRevision: c.at.revision, Version: c.version, Lease: c.lease}
	if withValue {
		kv.Value = e.valueOf(c)
	}
	e.tell(len(kv.Key) + len(kv.Value))
	return kv
}

// next returns the place of the operation's next change.
func (e *etcd) next() historyPosition {
	e.changes++
	return historyPosition{e.revision + 1, e.changes - 1}
}

// write changes a key that was as old says.
func (e *etcd) write(old, c *change) {
	c.before = old.at
	if !old.exists() {
		gone := indexed(goneKeys, c.key)
		if at, there := e.index.Get(gone); there {
			c.before = placeOf(at)
			e.index.Delete(gone)
		}
	}
	e.history.Put(c.at.key(), c.forHistory())
	e.addShortcut(c)
	if c.exists() {
		e.index.Put(indexed(liveKeys, c.key), c.forIndex())
	} else {
		e.index.Delete(indexed(liveKeys, c.key))
		e.index.Put(indexed(goneKeys, c.key), c.at.key())
	}
	if old.lease != c.lease && old.lease != 0 {
		e.index.Delete(leasedKey(old.lease, c.key))
	}
	if old.lease != c.lease && c.lease != 0 {
		e.index.Put(leasedKey(c.lease, c.key), nil)
	}
}

// remove deletes a key that exists.
func (e *etcd) remove(old *change) { e.write(old, &change{at: e.next(), key: old.key}) }

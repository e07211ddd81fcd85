package keyspace

import "encoding/binary"

// Tables is the value of a key of KindEtcd, which holds the data of one emulated etcd cluster. It consists of two
// ordered maps and a small header, the head. It always has pages, and exists even if it is empty. It is opaque to Redis
// commands. The key list of an owner has the same form.
type Tables struct {
	key       *Key
	large     *largeValue
	head      []byte
	sweepTime int64
}

// Tables returns the value of a key of KindEtcd. If the key does not exist, SetHead creates it.
func (k *Key) Tables() *Tables { return open(k, KindEtcd, decodeTables) }

// KeyList is like Tables, for the list of an owner's keys; see package ownership.
func (k *Key) KeyList() *Tables { return open(k, KindOwnership, decodeTables) }

// SetOwnerRecord makes the key an owner's lease or reservation, which have no value; see package ownership.
func (k *Key) SetOwnerRecord(expiry int64) {
	k.markChanged(written)
	k.state = state{exists: true, kind: KindOwnership, expires: expiry}
	k.value = nil
}

func decodeTables(k *Key, body []byte) *Tables {
	if !k.exists {
		return &Tables{key: k, large: newLarge(k)}
	}
	r := &reader{rest: body}
	t := &Tables{key: k, large: decodeHead(k, r)}
	t.large.second = decodeTree(t.large.pages, r)
	t.head = r.item()
	t.sweepTime = decodeExpiry(r.rest)
	return t
}

func (t *Tables) encode() []byte {
	b := appendItem(t.large.second.encode(t.large.first.encode(t.large.pages.encode())), t.head)
	t.key.hasExpiringData = t.sweepTime != 0
	if t.key.hasExpiringData {
		b = binary.BigEndian.AppendUint64(b, uint64(t.sweepTime))
	}
	return b
}

func (t *Tables) isGone() bool { return false }

func (t *Tables) size() int { return t.large.size() }

func (t *Tables) copyTo(dst *Key) {
	if t.large.copyPages(dst) {
		dst.body = t.encode()
		dst.hasExpiringData = t.sweepTime != 0
		binary.BigEndian.PutUint64(dst.body, dst.pagesID)
	}
}

// ID distinguishes this value from all others that the key has held.
func (t *Tables) ID() uint64 { return t.large.pages.id }

// Bytes is the size of both maps.
func (t *Tables) Bytes() int { return t.size() }

// PagesUsed returns how many pages the space of t has loaded, plus how many records the current program has changed. Its
// growth is a measure of a command's work for the disk and the log.
func PagesUsed(t *Tables) int { return t.key.space.loadedPages + len(t.key.space.changedKeys) }

// Head returns what SetHead has stored.
func (t *Tables) Head() []byte { return t.head }

// SweepTime returns the time that SetHead has stored.
func (t *Tables) SweepTime() int64 { return t.sweepTime }

// SetHead stores the head. sweepTime is when the leader should next remove expired data from the key, in unix ms, or 0
// for never.
func (t *Tables) SetHead(head []byte, sweepTime int64) {
	t.key.touch()
	t.head = head
	t.sweepTime = sweepTime
}

// Maps returns both maps. The first is tuned for random writes, and the second for appends.
func (t *Tables) Maps() (first, second Table) {
	t.large.first.hasScatteredWrites = true
	return Table{t.large.first}, Table{t.large.second}
}

// Table is an ordered map. It retains the slices that it is given. Callers must not modify the slices that it returns.
type Table struct{ tree *tree }

// Len is the number of keys.
func (t Table) Len() int { return t.tree.count }

// Get returns the value of a key.
func (t Table) Get(key []byte) (value []byte, exists bool) {
	pos, exists := t.tree.find(key)
	if !exists {
		return nil, false
	}
	e, _ := pos.element()
	return e.value, true
}

// Put sets the value of a key.
func (t Table) Put(key, value []byte) {
	if pos, exists := t.tree.find(key); exists {
		t.tree.replace(pos, value)
	} else {
		t.tree.insert(pos, element{key: key, value: value})
	}
}

// Delete removes a key, if it is there.
func (t Table) Delete(key []byte) {
	if pos, exists := t.tree.find(key); exists {
		t.tree.remove(pos)
	}
}

// Rank returns the number of keys that are less than key, which need not exist.
func (t Table) Rank(key []byte) int {
	pos, _ := t.tree.find(key)
	return t.tree.rank(pos)
}

// Each visits the keys in [from, to) until visit returns false. visit must not change the table.
func (t Table) Each(from, to []byte, visit func(key, value []byte) bool) {
	t.EachFrom(from, func(key, value []byte) bool { return string(key) < string(to) && visit(key, value) })
}

// EachFrom is like Each, without an upper bound.
func (t Table) EachFrom(from []byte, visit func(key, value []byte) bool) {
	pos, _ := t.tree.find(from)
	t.tree.each(pos, false /* backwards */, func(e element) bool { return visit(e.key, e.value) })
}

package keyspace

import "encoding/binary"

// Tables is the value of a key of KindEtcd: two maps in the order of their keys, and a few bytes beside them. It always has pages, and
// exists even if it is empty. No Redis command looks into it.
type Tables struct {
	key   *Key
	large *large
	head  []byte
	due   int64
}

// Tables returns the value of a key of KindEtcd. If the key does not exist, SetHead makes it.
func (k *Key) Tables() *Tables { return open(k, KindEtcd, decodeTables) }

func decodeTables(k *Key, body []byte) *Tables {
	if !k.there {
		return &Tables{key: k, large: newLarge(k)}
	}
	r := &reader{rest: body}
	t := &Tables{key: k, large: newHead(k, r)}
	t.large.second = decodeTree(t.large.pages, r)
	t.head = r.item()
	t.due = expiryIn(r.rest)
	return t
}

func (t *Tables) encode() []byte {
	b := appendItem(t.large.second.encode(t.large.first.encode(t.large.pages.encode())), t.head)
	if t.key.timed = t.due != 0; t.key.timed {
		b = binary.BigEndian.AppendUint64(b, uint64(t.due))
	}
	return b
}

func (t *Tables) gone() bool { return false }

func (t *Tables) size() int { return t.large.size() }

func (t *Tables) copyTo(to *Key) {
	if t.large.copyPages(to) {
		to.body, to.timed = t.encode(), t.due != 0
		binary.BigEndian.PutUint64(to.body, to.pages)
	}
}

// ID tells the value from all others that the key has had.
func (t *Tables) ID() uint64 { return t.large.pages.id }

// Bytes is the size of both maps.
func (t *Tables) Bytes() int { return t.size() }

// Head returns what SetHead has stored.
func (t *Tables) Head() []byte { return t.head }

// SetHead stores the bytes beside the maps. From the time due on, in unix ms, the leader runs a sweep of the key. 0 means never.
func (t *Tables) SetHead(head []byte, due int64) {
	t.key.touch()
	t.head, t.due = head, due
}

// Maps returns both maps. The first is made for writes at random places, the second for writes at its end.
func (t *Tables) Maps() (first, second Table) {
	t.large.first.scattered = true
	return Table{t.large.first}, Table{t.large.second}
}

// Table is a map in the order of its keys. It keeps the slices that it is given, and those that it returns must not be changed.
type Table struct{ tree *tree }

// Len is the number of keys.
func (t Table) Len() int { return t.tree.count }

// Get returns the value of a key.
func (t Table) Get(key []byte) (value []byte, there bool) {
	at, there := t.tree.find(key)
	if !there {
		return nil, false
	}
	e, _ := at.element()
	return e.value, true
}

// Put sets the value of a key.
func (t Table) Put(key, value []byte) {
	if at, there := t.tree.find(key); there {
		t.tree.replace(at, value)
	} else {
		t.tree.insert(at, element{key: key, value: value})
	}
}

// Delete removes a key, if it is there.
func (t Table) Delete(key []byte) {
	if at, there := t.tree.find(key); there {
		t.tree.remove(at)
	}
}

// Rank is how many keys are before one, which need not be there.
func (t Table) Rank(key []byte) int {
	at, _ := t.tree.find(key)
	return t.tree.rank(at)
}

// Each visits the keys from one on and before another, until visit returns false. The table must not change meanwhile.
func (t Table) Each(from, to []byte, visit func(key, value []byte) bool) {
	at, _ := t.tree.find(from)
	t.tree.each(at, false, func(e element) bool { return string(e.key) < string(to) && visit(e.key, e.value) })
}

package keyspace

import (
	"encoding/binary"
	"slices"
)

// nodeMax is how many bytes a node of a tree has before it is split. Each write of an element stores one node of
// each level again.
var nodeMax = 2 << 10

// node is a node of a tree: a leaf with elements, or an inner node with children.
type node struct {
	page     *Key // nil for the top of the tree, which is stored in the collection's key
	elements []element
	kids     []kid
	bytes    int
	torso    bool // a part of a key is missing
}

// element is an element of a tree. In trees without an order the key is empty.
type element struct {
	key, value []byte
	keyParts   *parts // where the key is stored, if it is large
	parts      *parts // where the value is stored, if it is large. value may be nil then; see whole
}

func (e *element) bytes() int {
	if e.parts != nil {
		return itemBytes(e.key) + lengthBytes(e.parts.size) + e.parts.size
	}
	return itemBytes(e.key) + itemBytes(e.value)
}

// kid is a child of an inner node.
type kid struct {
	number uint32
	count  int    // elements below it
	from   []byte // above the keys before the child, and not above its own; the first child does not need it
}

func (k kid) bytes() int { return itemBytes(k.from) + 6 }

func (n *node) inner() bool { return len(n.kids) > 0 }

func (n *node) len() int { return len(n.elements) + len(n.kids) }

// large reports whether the node should be split. An inner node with few children is not, even if their keys are
// very long: the nodes above would become as large.
func (n *node) large(bytesMax int) bool {
	return n.bytes > bytesMax && (len(n.elements) > 1 || len(n.kids) > kidsMin)
}

const kidsMin = 4

// count is the number of elements in the node and below it.
func (n *node) count() int {
	count := len(n.elements)
	for i := range n.kids {
		count += n.kids[i].count
	}
	return count
}

func (n *node) insertElement(i int, e element) {
	n.elements = slices.Insert(n.elements, i, e)
	n.bytes += e.bytes()
}

func (n *node) deleteElements(from, count int) {
	for _, e := range n.elements[from : from+count] {
		n.bytes -= e.bytes()
	}
	n.elements = slices.Delete(n.elements, from, from+count)
}

func (n *node) insertKid(i int, k kid) {
	n.kids = slices.Insert(n.kids, i, k)
	n.bytes += k.bytes()
}

func (n *node) deleteKid(i int) {
	n.bytes -= n.kids[i].bytes()
	n.kids = slices.Delete(n.kids, i, i+1)
}

// cut moves the second part of a node into a new one. changed is where the node has grown: at an end it is cut
// there, so that nodes are full if elements are always added at that end.
func (n *node) cut(changed int) *node {
	at := 1
	switch last := n.len() - 1; changed {
	case last:
		at = last
	case 0:
	default:
		for half := n.partBytes(0); at < last && half < n.bytes/2; at++ {
			half += n.partBytes(at)
		}
	}
	right := new(node)
	if n.inner() {
		right.kids, n.kids = slices.Clone(n.kids[at:]), slices.Clip(n.kids[:at])
	} else {
		right.elements, n.elements = slices.Clone(n.elements[at:]), slices.Clip(n.elements[:at])
	}
	right.measure()
	n.bytes -= right.bytes
	return right
}

func (n *node) partBytes(i int) int {
	if n.inner() {
		return n.kids[i].bytes()
	}
	return n.elements[i].bytes()
}

func (n *node) measure() {
	n.bytes = 0
	for i := range n.len() {
		n.bytes += n.partBytes(i)
	}
}

// join appends another node of the same level, whose elements begin at a key.
func (n *node) join(right *node, from []byte) {
	if right.inner() {
		right.kids[0].from = from
	}
	n.elements, n.kids = append(n.elements, right.elements...), append(n.kids, right.kids...)
	n.measure()
}

func (n *node) gone() bool { return false }

// The first byte of a stored node.
const (
	plainLeaf   = 0 // its elements follow
	innerNode   = 1 // its children follow
	dividedLeaf = 2 // its elements follow, of which some are large
)

// encode stores a node.
func (n *node) encode() []byte {
	if n.divided() {
		return n.encodeDivided()
	}
	b := make([]byte, 1, n.bytes+16)
	for _, e := range n.elements {
		b = appendItem(appendItem(b, e.key), e.value)
	}
	if n.inner() {
		b[0] = innerNode
	}
	for _, k := range n.kids {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(k.number)), uint64(k.count))
		b = appendItem(b, k.from)
	}
	return b
}

func decodePage(k *Key, body []byte) *node {
	n := decodeNode(k.owner, k.of, body)
	n.page = k
	return n
}

// decodeNode reads a node of the collection with an ID.
func decodeNode(owner *Key, id uint64, body []byte) *node {
	n := new(node)
	if len(body) == 0 {
		return n
	}
	if body[0] == dividedLeaf {
		n.decodeDivided(&pages{owner: owner, id: id}, body[1:])
		return n
	}
	r, inner := reader{rest: body[1:]}, body[0] == innerNode
	if inner {
		n.kids = make([]kid, 0, r.kidsLeft())
	} else {
		items := 0
		eachItem(r.rest, func([]byte) { items++ })
		n.elements = make([]element, 0, items/2+1)
		owner.space.elements += items / 2
	}
	for len(r.rest) > 0 {
		if inner {
			if k := r.kid(); !r.failed {
				n.kids = append(n.kids, k)
			}
			continue
		}
		e := element{key: r.item(), value: r.item()}
		if !r.failed {
			n.elements = append(n.elements, e)
		}
	}
	n.measure()
	return n
}

func (r *reader) kid() kid {
	return kid{number: uint32(min(r.number(), pageNumberMax)), count: int(r.number()), from: r.item()}
}

// kidsLeft counts the children that are still to be read.
func (r reader) kidsLeft() (n int) {
	for ; len(r.rest) > 0; n++ {
		r.kid()
	}
	return n
}

package keyspace

import (
	"encoding/binary"
	"slices"
)

// nodeBytesMax is the size in bytes above which a tree node is split. Each write of an element rewrites one node per
// level.
var nodeBytesMax = 2 << 10

// node is a node of a tree: a leaf with elements, or an inner node with children.
type node struct {
	// page is the key that stores the node. It is nil for the root, which is stored in the collection's key.
	page     *Key
	elements []element
	children []child
	bytes    int
	// incomplete is true if an element has a large key, and the source has not loaded all pages of that key yet.
	incomplete bool
}

// element is a key and a value in a tree. In the tree of a list, all keys are empty.
type element struct {
	key, value []byte
	// keyParts locates the pages of a large key. It is nil for a small one.
	keyParts *parts
	// parts locates the pages of a large value. If it is set, value may be nil until withValue loads it.
	parts *parts
}

func (e *element) bytes() int {
	if e.parts != nil {
		return itemBytes(e.key) + lengthBytes(e.parts.size) + e.parts.size
	}
	return itemBytes(e.key) + itemBytes(e.value)
}

// child is an inner node's reference to one of its children.
type child struct {
	number uint32
	// count is the number of elements in the child's subtree.
	count int
	// separator is greater than all keys of earlier children, and at most this child's first key. Searches ignore it
	// for the first child.
	separator []byte
}

func (c child) bytes() int { return itemBytes(c.separator) + 6 }

func (n *node) isInner() bool { return len(n.children) > 0 }

func (n *node) len() int { return len(n.elements) + len(n.children) }

// needsSplit reports whether the node is too large. An inner node with few children is never split, even if their keys
// are very long, because its parent would become just as large.
func (n *node) needsSplit(bytesMax int) bool {
	return n.bytes > bytesMax && (len(n.elements) > 1 || len(n.children) > childrenMin)
}

// An inner node is split only if it has more than childrenMin children.
const childrenMin = 4

// count is the number of elements in the node and below it.
func (n *node) count() int {
	count := len(n.elements)
	for i := range n.children {
		count += n.children[i].count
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

func (n *node) insertChild(i int, c child) {
	n.children = slices.Insert(n.children, i, c)
	n.bytes += c.bytes()
}

func (n *node) deleteChild(i int) {
	n.bytes -= n.children[i].bytes()
	n.children = slices.Delete(n.children, i, i+1)
}

// splitOffRight splits n and returns the new right node. grownIndex is the index at which n has grown. If that is the
// first or the last index, n is split there instead of in the middle, so that sequential inserts leave full nodes.
func (n *node) splitOffRight(grownIndex int) *node {
	splitIndex := 1
	switch last := n.len() - 1; grownIndex {
	case last:
		splitIndex = last
	case 0:
	default:
		for leftBytes := n.bytesAt(0); splitIndex < last && leftBytes < n.bytes/2; splitIndex++ {
			leftBytes += n.bytesAt(splitIndex)
		}
	}
	right := new(node)
	if n.isInner() {
		right.children = slices.Clone(n.children[splitIndex:])
		n.children = slices.Clip(n.children[:splitIndex])
	} else {
		right.elements = slices.Clone(n.elements[splitIndex:])
		n.elements = slices.Clip(n.elements[:splitIndex])
	}
	right.recountBytes()
	n.bytes -= right.bytes
	return right
}

func (n *node) bytesAt(i int) int {
	if n.isInner() {
		return n.children[i].bytes()
	}
	return n.elements[i].bytes()
}

func (n *node) recountBytes() {
	n.bytes = 0
	for i := range n.len() {
		n.bytes += n.bytesAt(i)
	}
}

// join merges the right sibling into n. separator is the key that separates them in their parent.
func (n *node) join(right *node, separator []byte) {
	if right.isInner() {
		right.children[0].separator = separator
	}
	n.elements = append(n.elements, right.elements...)
	n.children = append(n.children, right.children...)
	n.recountBytes()
}

func (n *node) isGone() bool { return false }

// The first byte of a stored node.
const (
	// plainLeaf is followed by the elements.
	plainLeaf = 0
	// innerNode is followed by the children.
	innerNode = 1
	// dividedLeaf is followed by the elements, some of which have their key or value in separate pages.
	dividedLeaf = 2
)

// encode returns the stored form of the node.
func (n *node) encode() []byte {
	if n.hasParts() {
		return n.encodeDivided()
	}
	b := make([]byte, 1, n.bytes+16)
	for _, e := range n.elements {
		b = appendItem(appendItem(b, e.key), e.value)
	}
	if n.isInner() {
		b[0] = innerNode
	}
	for _, c := range n.children {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(c.number)), uint64(c.count))
		b = appendItem(b, c.separator)
	}
	return b
}

func decodePage(k *Key, body []byte) *node {
	n := decodeNode(k.owner, k.collectionID, body)
	n.page = k
	return n
}

// decodeNode decodes a node of the collection with the given ID.
func decodeNode(owner *Key, id uint64, body []byte) *node {
	n := new(node)
	if len(body) == 0 {
		return n
	}
	if body[0] == dividedLeaf {
		n.decodeDivided(&pages{owner: owner, id: id}, body[1:])
		return n
	}
	r := reader{rest: body[1:]}
	isInner := body[0] == innerNode
	if isInner {
		n.children = make([]child, 0, r.childrenLeft()+1)
	} else {
		itemCount := 0
		eachItem(r.rest, func([]byte) { itemCount++ })
		n.elements = make([]element, 0, itemCount/2+1)
		owner.space.elementCount += itemCount / 2
	}
	for len(r.rest) > 0 {
		if isInner {
			if c := r.child(); !r.failed {
				n.children = append(n.children, c)
			}
			continue
		}
		e := element{key: r.item(), value: r.item()}
		if !r.failed {
			n.elements = append(n.elements, e)
		}
	}
	n.recountBytes()
	return n
}

func (r *reader) child() child {
	return child{number: uint32(min(r.number(), pageNumberMax)), count: int(r.number()), separator: r.item()}
}

// childrenLeft counts the remaining children without consuming them.
func (r reader) childrenLeft() (n int) {
	for ; len(r.rest) > 0; n++ {
		r.child()
	}
	return n
}

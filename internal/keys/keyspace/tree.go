package keyspace

import (
	"encoding/binary"
	"slices"
	"sort"
)

// tree is a counted B-tree of elements. They are in the order of their keys, or in that in which they were
// inserted. Finding, adding and removing one of a million elements takes three or four nodes.
//
// If a page is missing, what the tree returns does not count, like all results of the program then.
type tree struct {
	pages *pages
	top   *node
	count int
	bytes int // of all elements
	// scattered says that single elements change at random places. Each such write stores a leaf again, so leaves have half the size.
	scattered bool
}

// room is how many bytes a node has before it is split.
func (t *tree) room(n *node) int {
	if t.scattered && !n.inner() {
		return nodeMax / 2
	}
	return nodeMax
}

func newTree(p *pages) *tree { return &tree{pages: p, top: new(node)} }

func (t *tree) encode(to []byte) []byte {
	to = binary.AppendUvarint(binary.AppendUvarint(to, uint64(t.count)), uint64(t.bytes))
	return appendItem(to, t.top.encode())
}

func decodeTree(p *pages, r *reader) *tree {
	return &tree{pages: p, count: int(r.number()), bytes: int(r.number()), top: decodeNode(p.owner, p.id, r.item())}
}

// treePath is a place in a tree: a node of each level from the top to a leaf, with the index of a child or element.
type treePath []spot

type spot struct {
	node *node
	i    int
}

func (p treePath) leaf() *spot { return &p[len(p)-1] }

// element returns the element at the place, false if the leaf ends there.
func (p treePath) element() (element, bool) {
	if !p.there() {
		return element{}, false
	}
	return p.leaf().node.elements[p.leaf().i].whole(), true
}

func (p treePath) there() bool {
	at := p.leaf()
	return at.i >= 0 && at.i < len(at.node.elements)
}

// descend continues a place down to a leaf. pick chooses a child or element of a node.
func (t *tree) descend(at treePath, n *node, pick func(*node) int) treePath {
	for {
		i := pick(n)
		at = append(at, spot{n, i})
		if !n.inner() {
			return at
		}
		if len(at) == levelsMax {
			t.pages.owner.space.torn = true
			return at
		}
		n = t.pages.open(n.kids[i].number)
	}
}

// levelsMax is more than any tree has. Only a damaged one could have more.
const levelsMax = 16

// seek returns the place of the first element that is not before a key, as before tells. That may be the end of
// a leaf.
func (t *tree) seek(before func(key []byte) bool) treePath {
	return t.descend(nil, t.top, func(n *node) int {
		if n.inner() {
			return sort.Search(len(n.kids)-1, func(i int) bool { return !before(n.kids[i+1].from) })
		}
		return sort.Search(len(n.elements), func(i int) bool { return !before(n.elements[i].key) })
	})
}

// find returns the place of a key, and whether it is there.
func (t *tree) find(key []byte) (at treePath, there bool) {
	at = t.descend(nil, t.top, func(n *node) int {
		if n.inner() {
			return sort.Search(len(n.kids)-1, func(i int) bool { return string(n.kids[i+1].from) > string(key) })
		}
		return sort.Search(len(n.elements), func(i int) bool { return string(n.elements[i].key) >= string(key) })
	})
	return at, at.there() && string(at.leaf().node.elements[at.leaf().i].key) == string(key)
}

// at returns the place of a rank from 0 to count.
func (t *tree) at(rank int) treePath {
	return t.descend(nil, t.top, func(n *node) int {
		i := 0
		for ; i < len(n.kids)-1 && rank >= n.kids[i].count; i++ {
			rank -= n.kids[i].count
		}
		if n.inner() {
			return i
		}
		return min(max(rank, 0), len(n.elements))
	})
}

// rank is how many elements are before a place.
func (t *tree) rank(at treePath) (rank int) {
	for _, s := range at[:len(at)-1] {
		for i := range s.node.kids[:s.i] {
			rank += s.node.kids[i].count
		}
	}
	return rank + at.leaf().i
}

// each visits the elements from a place on, or backwards, until visit returns false.
func (t *tree) each(at treePath, backwards bool, visit func(element) bool) {
	step := 1
	if backwards {
		step = -1
	}
	if backwards && at.leaf().i == len(at.leaf().node.elements) {
		at.leaf().i-- // the end of a leaf
	}
	for more := true; more; at, more = t.move(at, step) {
		for e, there := at.element(); there; e, there = at.element() {
			if !visit(e) {
				return
			}
			at.leaf().i += step
		}
	}
}

// move goes to the next leaf, or to the one before it. It returns false if there is none.
func (t *tree) move(at treePath, by int) (treePath, bool) {
	if space := t.pages.owner.space; space.Stopped() || len(space.missing) >= space.mayAsk() {
		return at, false
	}
	for d := len(at) - 2; d >= 0; d-- {
		i := at[d].i + by
		if i < 0 || i >= len(at[d].node.kids) {
			continue
		}
		at[d].i = i
		return t.descend(at[:d+1], t.pages.open(at[d].node.kids[i].number), func(n *node) int {
			if by < 0 {
				return max(n.len()-1, 0)
			}
			return 0
		}), true
	}
	return at, false
}

// change must be called before the nodes of a place change.
func (t *tree) change(at treePath) {
	t.pages.owner.touch()
	for _, s := range at {
		if s.node.page != nil {
			s.node.page.touch()
		}
	}
}

// replace sets the value of the element at a place.
func (t *tree) replace(at treePath, value []byte) {
	leaf := at.leaf()
	if !at.there() {
		return
	}
	t.change(at[len(at)-1:])
	e := &leaf.node.elements[leaf.i]
	t.pages.drop(element{parts: e.parts})
	before := e.bytes()
	e.value, e.parts = value, t.pages.divide(value)
	more := e.bytes() - before
	leaf.node.bytes += more
	t.bytes += more
	if leaf.node.large(t.room(leaf.node)) {
		t.change(at)
		t.split(at)
	}
}

// insert adds an element at a place.
func (t *tree) insert(at treePath, e element) {
	leaf := at.leaf()
	if leaf.node.inner() { // the tree is damaged
		return
	}
	t.change(at)
	e.keyParts, e.parts = t.pages.divide(e.key), t.pages.divide(e.value)
	leaf.node.insertElement(leaf.i, e)
	t.note(at, 1, e.bytes())
	t.split(at)
	if e.keyParts != nil && !t.top.inner() {
		t.deepen() // so that the collection can be opened without the key
	}
}

// push adds an element behind all others.
func (t *tree) push(e element) { t.insert(t.at(t.count), e) }

// note counts elements that were added below a place.
func (t *tree) note(at treePath, count, bytes int) {
	for _, s := range at[:len(at)-1] {
		s.node.kids[s.i].count += count
	}
	t.pages.owner.space.elements += count
	t.count += count
	t.bytes += bytes
}

// split splits the nodes of a place that have become too large, from the leaf up.
func (t *tree) split(at treePath) {
	for d := len(at) - 1; d >= 0 && at[d].node.large(t.room(at[d].node)) && t.pages.id != 0; d-- {
		if d == 0 { // what is in the top gets a page of its own
			at, d = treePath{{t.top, 0}, {t.deepen(), at[0].i}}, 1
		}
		left, parent, changed := at[d].node, at[d-1], at[d].i
		if left.inner() && changed > 0 {
			changed++ // the child after it is new
		}
		right := left.cut(changed)
		k := kid{number: t.pages.add(right), count: right.count(), from: between(left, right)}
		parent.node.kids[parent.i].count -= k.count
		parent.node.insertKid(parent.i+1, k)
	}
}

// deepen moves what is in the top to a page of its own.
func (t *tree) deepen() (below *node) {
	below = &node{elements: t.top.elements, kids: t.top.kids, bytes: t.top.bytes}
	*t.top = node{}
	t.top.insertKid(0, kid{number: t.pages.add(below), count: t.count})
	return below
}

// between returns a short key that is above those of one node, and not above those of the next one.
func between(left, right *node) []byte {
	if right.inner() {
		return right.kids[0].from
	}
	return separator(left.elements[len(left.elements)-1].key, right.elements[0].key)
}

// separator returns the shortest beginning of a key that is above the key before it.
func separator(last, first []byte) []byte {
	n := 0
	for n < len(last) && n < len(first) && last[n] == first[n] {
		n++
	}
	return first[:min(n+1, len(first))]
}

// removeSpan removes n elements from a rank on.
func (t *tree) removeSpan(from, n int) {
	for n > 0 {
		at := t.at(from)
		removed := min(n, len(at.leaf().node.elements)-at.leaf().i)
		if removed <= 0 {
			return
		}
		t.removeSome(at, removed)
		n -= removed
	}
}

// removeAll removes the elements with some keys, which are sorted. It changes each leaf once.
func (t *tree) removeAll(keys [][]byte) {
	for len(keys) > 0 && !t.pages.owner.space.Stopped() {
		at, there := t.find(keys[0])
		if !there {
			keys = keys[1:]
			continue
		}
		t.removeIn(at, func(e element) bool {
			for len(keys) > 0 && string(keys[0]) < string(e.key) {
				keys = keys[1:]
			}
			found := len(keys) > 0 && string(keys[0]) == string(e.key)
			if found {
				keys = keys[1:]
			}
			return found
		})
	}
}

// removeRanks removes the elements at some ranks, which are sorted. It changes each leaf once.
func (t *tree) removeRanks(ranks []int) {
	for len(ranks) > 0 && !t.pages.owner.space.Stopped() {
		last := ranks[len(ranks)-1]
		at := t.at(last)
		rank := last - at.leaf().i // of the leaf's first element
		from, _ := slices.BinarySearch(ranks, rank)
		gone := ranks[from:]
		t.removeIn(at, func(element) bool {
			found := len(gone) > 0 && gone[0] == rank
			rank++
			if found {
				gone = gone[1:]
			}
			return found
		})
		ranks = ranks[:from]
	}
}

// removeIn removes the elements of a leaf that drop tells.
func (t *tree) removeIn(at treePath, drop func(element) bool) {
	t.change(at)
	leaf := at.leaf().node
	count, size := len(leaf.elements), leaf.bytes
	leaf.elements = slices.DeleteFunc(leaf.elements, func(e element) bool {
		if !drop(e) {
			return false
		}
		t.pages.drop(e)
		return true
	})
	leaf.measure()
	t.rebalance(at, len(leaf.elements)-count, leaf.bytes-size)
}

// remove removes the element at a place, if there is one.
func (t *tree) remove(at treePath) {
	if at.there() {
		t.removeSome(at, 1)
	}
}

// removeSome removes n elements of a leaf from a place on.
func (t *tree) removeSome(at treePath, n int) {
	t.change(at)
	leaf := at.leaf()
	before := leaf.node.bytes
	t.pages.drop(leaf.node.elements[leaf.i : leaf.i+n]...)
	leaf.node.deleteElements(leaf.i, n)
	t.rebalance(at, -n, leaf.node.bytes-before)
}

// rebalance must be called after elements of a leaf were removed: count and bytes, which are negative. It joins nodes
// that have become small.
func (t *tree) rebalance(at treePath, count, bytes int) {
	t.note(at, count, bytes)
	for d := len(at) - 1; d > 0 && t.shrink(at[d-1], at[d].node); d-- {
	}
	for len(t.top.kids) == 1 {
		number := t.top.kids[0].number
		below := t.pages.open(number)
		if below.bytes > t.room(below) || below.len() == 0 || below.divided() {
			break
		}
		*t.top = node{elements: below.elements, kids: below.kids, bytes: below.bytes}
		t.pages.remove(number)
	}
}

// clear removes all elements, without reading the leaves.
func (t *tree) clear() {
	t.removeBelow(t.top, len(t.at(0)))
	*t = *newTree(t.pages)
}

// removeBelow removes the pages below a node. levels is how many there are from the node to the leaves.
func (t *tree) removeBelow(n *node, levels int) {
	for _, k := range n.kids {
		if levels <= 2 {
			t.pages.remove(k.number)
			continue
		}
		below := t.pages.open(k.number)
		t.pages.remove(k.number) // first, so that a damaged tree has an end
		t.removeBelow(below, levels-1)
	}
}

// shrink removes a node that is empty, or joins it with the next one if both are small. It returns whether its
// parent has changed.
func (t *tree) shrink(parent spot, n *node) bool {
	i, kids := parent.i, parent.node.kids
	switch {
	case n.len() == 0:
		t.pages.remove(kids[i].number)
		parent.node.deleteKid(i)
		return true
	case n.bytes >= t.room(n)/4 || len(kids) == 1:
		return false
	case i == len(kids)-1:
		i--
	}
	left, right := t.pages.open(kids[i].number), t.pages.open(kids[i+1].number)
	if left.bytes+right.bytes > t.room(n)*3/4 || left.inner() != right.inner() || right.len() == 0 {
		return false
	}
	left.page.touch()
	left.join(right, kids[i+1].from)
	kids[i].count += kids[i+1].count
	t.pages.remove(kids[i+1].number)
	parent.node.deleteKid(i + 1)
	return true
}

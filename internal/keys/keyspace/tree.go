package keyspace

import (
	"encoding/binary"
	"slices"
	"sort"
)

// tree is a counted B-tree. Its elements are ordered by key, or by position in the case of a list. With a million
// elements, a lookup, insert or removal visits three or four nodes.
//
// If a page is missing, the tree's results are invalid, like all other results of the program.
type tree struct {
	pages *pages
	root  *node
	count int
	// bytes is the total size of all elements.
	bytes int
	// scattered is true if single elements change at random positions. Each such write rewrites a leaf, so leaves are
	// kept at half the usual size.
	scattered bool
}

// splitBytes returns the size above which n is split.
func (t *tree) splitBytes(n *node) int {
	if t.scattered && !n.inner() {
		return nodeMax / 2
	}
	return nodeMax
}

func newTree(p *pages) *tree { return &tree{pages: p, root: new(node)} }

func (t *tree) encode(to []byte) []byte {
	to = binary.AppendUvarint(binary.AppendUvarint(to, uint64(t.count)), uint64(t.bytes))
	return appendItem(to, t.root.encode())
}

func decodeTree(p *pages, r *reader) *tree {
	return &tree{pages: p, count: int(r.number()), bytes: int(r.number()), root: decodeNode(p.owner, p.id, r.item())}
}

// treePath is a position in a tree. It lists the nodes from the root to a leaf, each with the index of a child or
// element.
type treePath []pathStep

type pathStep struct {
	node *node
	i    int
}

func (p treePath) leaf() *pathStep { return &p[len(p)-1] }

// element returns the element at the position, or false if the position is outside its leaf.
func (p treePath) element() (element, bool) {
	if !p.exists() {
		return element{}, false
	}
	return p.leaf().node.elements[p.leaf().i].whole(), true
}

func (p treePath) exists() bool {
	at := p.leaf()
	return at.i >= 0 && at.i < len(at.node.elements)
}

// descend extends a path from n down to a leaf. pick chooses a child or element of each node.
func (t *tree) descend(at treePath, n *node, pick func(*node) int) treePath {
	for {
		i := pick(n)
		at = append(at, pathStep{n, i})
		if !n.inner() {
			return at
		}
		if len(at) == levelsMax {
			t.pages.owner.space.torn = true
			return at
		}
		n = t.pages.open(n.children[i].number)
	}
}

// levelsMax bounds the depth of a tree. Only a damaged tree can reach it.
const levelsMax = 16

// seek returns the position of the first element for which before returns false. It may instead return the end of the
// preceding leaf.
func (t *tree) seek(before func(key []byte) bool) treePath {
	return t.descend(nil, t.root, func(n *node) int {
		if n.inner() {
			return sort.Search(len(n.children)-1, func(i int) bool { return !before(n.children[i+1].from) })
		}
		return sort.Search(len(n.elements), func(i int) bool { return !before(n.elements[i].key) })
	})
}

// find returns the position where key is or would be inserted, and whether it exists.
func (t *tree) find(key []byte) (at treePath, exists bool) {
	at = t.descend(nil, t.root, func(n *node) int {
		if n.inner() {
			return sort.Search(len(n.children)-1, func(i int) bool { return string(n.children[i+1].from) > string(key) })
		}
		return sort.Search(len(n.elements), func(i int) bool { return string(n.elements[i].key) >= string(key) })
	})
	return at, at.exists() && string(at.leaf().node.elements[at.leaf().i].key) == string(key)
}

// at returns the position of a rank, where 0 <= rank <= t.count.
func (t *tree) at(rank int) treePath {
	return t.descend(nil, t.root, func(n *node) int {
		i := 0
		for ; i < len(n.children)-1 && rank >= n.children[i].count; i++ {
			rank -= n.children[i].count
		}
		if n.inner() {
			return i
		}
		return min(max(rank, 0), len(n.elements))
	})
}

// rank returns the number of elements before a position.
func (t *tree) rank(at treePath) (rank int) {
	for _, s := range at[:len(at)-1] {
		for i := range s.node.children[:s.i] {
			rank += s.node.children[i].count
		}
	}
	return rank + at.leaf().i
}

// each visits the elements in either direction, starting at a position, until visit returns false.
func (t *tree) each(at treePath, backwards bool, visit func(element) bool) {
	step := 1
	if backwards {
		step = -1
	}
	if backwards && at.leaf().i == len(at.leaf().node.elements) {
		// Step back from the end of the leaf to its last element.
		at.leaf().i--
	}
	for more := true; more; at, more = t.move(at, step) {
		for e, exists := at.element(); exists; e, exists = at.element() {
			if !visit(e) {
				return
			}
			at.leaf().i += step
		}
	}
}

// move goes to the next leaf if by is 1, or to the previous one if it is -1. It returns false if there is no such leaf,
// or if the program should read no more pages.
func (t *tree) move(at treePath, by int) (treePath, bool) {
	if space := t.pages.owner.space; space.Stopped() || len(space.missing) >= space.missingPagesMax() {
		return at, false
	}
	for d := len(at) - 2; d >= 0; d-- {
		i := at[d].i + by
		if i < 0 || i >= len(at[d].node.children) {
			continue
		}
		at[d].i = i
		return t.descend(at[:d+1], t.pages.open(at[d].node.children[i].number), func(n *node) int {
			if by < 0 {
				return max(n.len()-1, 0)
			}
			return 0
		}), true
	}
	return at, false
}

// change must be called before the nodes on a path change.
func (t *tree) change(at treePath) {
	t.pages.owner.touch()
	for _, s := range at {
		if s.node.page != nil {
			s.node.page.touch()
		}
	}
}

// replace sets the value of the element at a position.
func (t *tree) replace(at treePath, value []byte) {
	leaf := at.leaf()
	if !at.exists() {
		return
	}
	t.change(at[len(at)-1:])
	e := &leaf.node.elements[leaf.i]
	t.pages.drop(element{parts: e.parts})
	before := e.bytes()
	e.value = value
	e.parts = t.pages.divide(value)
	more := e.bytes() - before
	leaf.node.bytes += more
	t.bytes += more
	if leaf.node.needsSplit(t.splitBytes(leaf.node)) {
		t.change(at)
		t.split(at)
	}
}

// insert adds an element at a position.
func (t *tree) insert(at treePath, e element) {
	leaf := at.leaf()
	// A path ends at an inner node only if the tree is damaged.
	if leaf.node.inner() {
		return
	}
	t.change(at)
	e.keyParts = t.pages.divide(e.key)
	e.parts = t.pages.divide(e.value)
	leaf.node.insertElement(leaf.i, e)
	t.addCounts(at, 1, e.bytes())
	t.split(at)
	if e.keyParts != nil && !t.root.inner() {
		// Move the large key out of the root, so that opening the collection does not have to load it.
		t.deepen()
	}
}

// push appends an element.
func (t *tree) push(e element) { t.insert(t.at(t.count), e) }

// addCounts updates the counts along a path after elements were added to its leaf or removed from it.
func (t *tree) addCounts(at treePath, count, bytes int) {
	for _, s := range at[:len(at)-1] {
		s.node.children[s.i].count += count
	}
	t.pages.owner.space.elements += count
	t.count += count
	t.bytes += bytes
}

// split splits the nodes on a path that have become too large, from the leaf up.
func (t *tree) split(at treePath) {
	for d := len(at) - 1; d >= 0 && at[d].node.needsSplit(t.splitBytes(at[d].node)) && t.pages.id != 0; d-- {
		// To split the root, first move its contents to a new page.
		if d == 0 {
			at = treePath{{t.root, 0}, {t.deepen(), at[0].i}}
			d = 1
		}
		left := at[d].node
		parent := at[d-1]
		changed := at[d].i
		if left.inner() && changed > 0 {
			// The new child was inserted after the one on the path.
			changed++
		}
		right := left.cut(changed)
		k := child{number: t.pages.add(right), count: right.count(), from: between(left, right)}
		parent.node.children[parent.i].count -= k.count
		parent.node.insertChild(parent.i+1, k)
	}
}

// deepen moves the root's contents to a new page, which becomes the root's only child.
func (t *tree) deepen() (below *node) {
	below = &node{elements: t.root.elements, children: t.root.children, bytes: t.root.bytes}
	*t.root = node{}
	t.root.insertChild(0, child{number: t.pages.add(below), count: t.count})
	return below
}

// between returns a short key that is greater than all keys in left, and at most the first key in right.
func between(left, right *node) []byte {
	if right.inner() {
		return right.children[0].from
	}
	return separator(left.elements[len(left.elements)-1].key, right.elements[0].key)
}

// separator returns the shortest prefix of first that is greater than last.
func separator(last, first []byte) []byte {
	n := 0
	for n < len(last) && n < len(first) && last[n] == first[n] {
		n++
	}
	return first[:min(n+1, len(first))]
}

// removeSpan removes n elements, starting at the given rank.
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

// removeAll removes the elements with the given keys, which must be sorted. It changes each leaf once.
func (t *tree) removeAll(keys [][]byte) {
	for len(keys) > 0 && !t.pages.owner.space.Stopped() {
		at, exists := t.find(keys[0])
		if !exists {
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

// removeRanks removes the elements at the given ranks, which must be sorted. It changes each leaf once.
func (t *tree) removeRanks(ranks []int) {
	for len(ranks) > 0 && !t.pages.owner.space.Stopped() {
		last := ranks[len(ranks)-1]
		at := t.at(last)
		// rank starts at the leaf's first element.
		rank := last - at.leaf().i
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

// removeIn removes the elements of a leaf for which drop returns true.
func (t *tree) removeIn(at treePath, drop func(element) bool) {
	t.change(at)
	leaf := at.leaf().node
	count := len(leaf.elements)
	size := leaf.bytes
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

// remove removes the element at a position, if there is one.
func (t *tree) remove(at treePath) {
	if at.exists() {
		t.removeSome(at, 1)
	}
}

// removeSome removes n elements of one leaf, starting at a position.
func (t *tree) removeSome(at treePath, n int) {
	t.change(at)
	leaf := at.leaf()
	before := leaf.node.bytes
	t.pages.drop(leaf.node.elements[leaf.i : leaf.i+n]...)
	leaf.node.deleteElements(leaf.i, n)
	t.rebalance(at, -n, leaf.node.bytes-before)
}

// rebalance updates the counts and merges small nodes after elements were removed from a leaf. count and bytes are the
// changes of the leaf, so they are negative.
func (t *tree) rebalance(at treePath, count, bytes int) {
	t.addCounts(at, count, bytes)
	for d := len(at) - 1; d > 0 && t.shrink(at[d-1], at[d].node); d-- {
	}
	for len(t.root.children) == 1 {
		number := t.root.children[0].number
		below := t.pages.open(number)
		if below.bytes > t.splitBytes(below) || below.len() == 0 || below.divided() {
			break
		}
		*t.root = node{elements: below.elements, children: below.children, bytes: below.bytes}
		t.pages.remove(number)
	}
}

// clear removes all elements, without reading the leaves.
func (t *tree) clear() {
	t.removeBelow(t.root, len(t.at(0)))
	*t = *newTree(t.pages)
}

// removeBelow removes all pages below n. levels is the height of the subtree, including n.
func (t *tree) removeBelow(n *node, levels int) {
	for _, k := range n.children {
		if levels <= 2 {
			t.pages.remove(k.number)
			continue
		}
		below := t.pages.open(k.number)
		// Remove the page before descending, so that a cycle in a damaged tree is not followed.
		t.pages.remove(k.number)
		t.removeBelow(below, levels-1)
	}
}

// shrink removes n if it is empty, or merges it with a sibling if both are small. It reports whether the parent has
// changed.
func (t *tree) shrink(parent pathStep, n *node) bool {
	i := parent.i
	children := parent.node.children
	switch {
	case n.len() == 0:
		t.pages.remove(children[i].number)
		parent.node.deleteChild(i)
		return true
	case n.bytes >= t.splitBytes(n)/4 || len(children) == 1:
		return false
	case i == len(children)-1:
		i--
	}
	left := t.pages.open(children[i].number)
	right := t.pages.open(children[i+1].number)
	if left.bytes+right.bytes > t.splitBytes(n)*3/4 || left.inner() != right.inner() || right.len() == 0 {
		return false
	}
	left.page.touch()
	left.join(right, children[i+1].from)
	children[i].count += children[i+1].count
	t.pages.remove(children[i+1].number)
	parent.node.deleteChild(i + 1)
	return true
}

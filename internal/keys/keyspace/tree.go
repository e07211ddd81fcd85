package keyspace

import (
	"encoding/binary"
	"slices"
	"sort"
)

// tree is a counted B-tree. Its elements are ordered by key, or by position in the case of a list. With a million
// elements, a lookup, insert or removal visits three or four nodes.
//
// Each node below the root is a separate record, called a page. If a page is not loaded yet, the tree's results are invalid,
// and the command runs again once it is.
type tree struct {
	pages *pages
	root  *node
	count int
	// bytes is the total size of all elements.
	bytes int
	// hasScatteredWrites is true if single elements change at random positions. Each such write rewrites a leaf, so
	// leaves are kept at half the usual size.
	hasScatteredWrites bool
}

func newTree(p *pages) *tree { return &tree{pages: p, root: new(node)} }

func (t *tree) encode(dst []byte) []byte {
	dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(t.count)), uint64(t.bytes))
	return appendItem(dst, t.root.encode())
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
	return p.leaf().node.elements[p.leaf().i].withValue(), true
}

func (p treePath) exists() bool {
	leaf := p.leaf()
	return leaf.i >= 0 && leaf.i < len(leaf.node.elements)
}

// descend extends a path from n down to a leaf. The function pick chooses a child or element of each node.
func (t *tree) descend(path treePath, n *node, pick func(*node) int) treePath {
	path = slices.Grow(path, max(usualLevels-len(path), 0))
	for {
		i := pick(n)
		path = append(path, pathStep{n, i})
		if !n.isInner() {
			return path
		}
		if len(path) == LevelsMax {
			t.pages.markTorn()
			return path
		}
		n = t.pages.open(n.children[i].number)
	}
}

// usualLevels is the depth of a tree with a million elements.
const usualLevels = 4

// LevelsMax bounds the depth of a tree. Only a damaged tree can reach it.
const LevelsMax = 16

// seek returns the position of the first element for which isBefore returns false. If that element begins a leaf, seek
// may instead return the end of the preceding leaf, which has the same rank.
func (t *tree) seek(isBefore func(key []byte) bool) treePath {
	return t.descend(nil, t.root, func(n *node) int {
		if n.isInner() {
			return sort.Search(len(n.children)-1, func(i int) bool { return !isBefore(n.children[i+1].separator) })
		}
		return sort.Search(len(n.elements), func(i int) bool { return !isBefore(n.elements[i].key) })
	})
}

// find returns the position where key is or would be inserted, and whether it exists.
func (t *tree) find(key []byte) (path treePath, exists bool) {
	path = t.descend(nil, t.root, func(n *node) int {
		if n.isInner() {
			return sort.Search(len(n.children)-1, func(i int) bool { return string(n.children[i+1].separator) > string(key) })
		}
		return sort.Search(len(n.elements), func(i int) bool { return string(n.elements[i].key) >= string(key) })
	})
	return path, path.exists() && string(path.leaf().node.elements[path.leaf().i].key) == string(key)
}

// at returns the position of a rank, where 0 <= rank <= t.count.
func (t *tree) at(rank int) treePath {
	return t.descend(nil, t.root, func(n *node) int {
		i := 0
		for ; i < len(n.children)-1 && rank >= n.children[i].count; i++ {
			rank -= n.children[i].count
		}
		if n.isInner() {
			return i
		}
		return min(max(rank, 0), len(n.elements))
	})
}

// rank returns the number of elements before a position.
func (t *tree) rank(path treePath) (rank int) {
	for _, s := range path[:len(path)-1] {
		for i := range s.node.children[:s.i] {
			rank += s.node.children[i].count
		}
	}
	return rank + path.leaf().i
}

// each visits the elements in either direction, starting at a position, until visit returns false.
func (t *tree) each(path treePath, backwards bool, visit func(element) bool) {
	step := 1
	if backwards {
		step = -1
	}
	if backwards && path.leaf().i == len(path.leaf().node.elements) {
		// Step back from the end of the leaf to its last element.
		path.leaf().i--
	}
	for hasMore := true; hasMore; path, hasMore = t.nextLeaf(path, step) {
		for e, exists := path.element(); exists; e, exists = path.element() {
			if !visit(e) {
				return
			}
			path.leaf().i += step
		}
	}
}

// nextLeaf goes to the next leaf if step is 1, or to the previous one if it is -1. It returns false if there is no such
// leaf, or if the program should read no more pages.
func (t *tree) nextLeaf(path treePath, step int) (treePath, bool) {
	if space := t.pages.owner.space; space.Stopped() || len(space.missingKeys) >= space.missingPagesMax() {
		return path, false
	}
	for d := len(path) - 2; d >= 0; d-- {
		i := path[d].i + step
		if i < 0 || i >= len(path[d].node.children) {
			continue
		}
		path[d].i = i
		return t.descend(path[:d+1], t.pages.open(path[d].node.children[i].number), func(n *node) int {
			if step < 0 {
				return max(n.len()-1, 0)
			}
			return 0
		}), true
	}
	return path, false
}

// markWritten marks the collection's key and the pages on a path as written. It must be called before their nodes
// change.
func (t *tree) markWritten(path treePath) {
	t.pages.owner.touch()
	for _, s := range path {
		if s.node.page != nil {
			s.node.page.touch()
		}
	}
}

// replace sets the value of the element at a position.
func (t *tree) replace(path treePath, value []byte) {
	leaf := path.leaf()
	if !path.exists() {
		return
	}
	t.markWritten(path[len(path)-1:])
	e := &leaf.node.elements[leaf.i]
	t.pages.drop(element{parts: e.parts})
	oldBytes := e.bytes()
	e.value = value
	e.parts = t.pages.divide(value)
	addedBytes := e.bytes() - oldBytes
	leaf.node.bytes += addedBytes
	t.bytes += addedBytes
	if leaf.node.needsSplit(t.splitBytesAt(*leaf)) {
		t.markWritten(path)
		t.split(path)
	}
}

// insert adds an element at a position.
func (t *tree) insert(path treePath, e element) {
	leaf := path.leaf()
	// A path ends at an inner node only if the tree is damaged.
	if leaf.node.isInner() {
		return
	}
	t.markWritten(path)
	e.keyParts = t.pages.divide(e.key)
	e.parts = t.pages.divide(e.value)
	leaf.node.insertElement(leaf.i, e)
	t.addCounts(path, 1, e.bytes())
	t.split(path)
	if e.keyParts != nil && !t.root.isInner() {
		// Move the large key out of the root, so that opening the collection does not have to load it.
		t.deepen()
	}
}

// push appends an element.
func (t *tree) push(e element) { t.insert(t.at(t.count), e) }

// addCounts updates the counts along a path after elements were added to its leaf or removed from it.
func (t *tree) addCounts(path treePath, count, bytes int) {
	for _, s := range path[:len(path)-1] {
		s.node.children[s.i].count += count
	}
	t.pages.owner.space.elementCount += count
	t.count += count
	t.bytes += bytes
}

// split splits the nodes on a path that have become too large, from the leaf up.
func (t *tree) split(path treePath) {
	for d := len(path) - 1; d >= 0 && path[d].node.needsSplit(t.splitBytesAt(path[d])) && t.pages.id != 0; d-- {
		// To split the root, first move its contents to a new page.
		if d == 0 {
			path = treePath{{t.root, 0}, {t.deepen(), path[0].i}}
			d = 1
		}
		left := path[d].node
		parent := path[d-1]
		grownIndex := path[d].i
		if left.isInner() && grownIndex > 0 {
			// The new child was inserted after the one on the path.
			grownIndex++
		}
		right := left.splitOffRight(grownIndex)
		rightChild := child{number: t.pages.add(right), count: right.count(), separator: separatorBetween(left, right)}
		parent.node.children[parent.i].count -= rightChild.count
		parent.node.insertChild(parent.i+1, rightChild)
	}
}

// deepen moves the root's contents to a new page, which becomes the root's only child.
func (t *tree) deepen() (childNode *node) {
	childNode = &node{elements: t.root.elements, children: t.root.children, bytes: t.root.bytes}
	*t.root = node{}
	t.root.insertChild(0, child{number: t.pages.add(childNode), count: t.count})
	return childNode
}

// separatorBetween returns a short key that is greater than all keys in left, and at most the first key in right.
func separatorBetween(left, right *node) []byte {
	if right.isInner() {
		return right.children[0].separator
	}
	return separator(left.elements[len(left.elements)-1].key, right.elements[0].key)
}

// separator returns a key that separates two adjacent nodes. It takes the last key of the left node and the first key
// of the right node, and returns the shortest prefix of the right key that is greater than the left key.
func separator(leftKey, rightKey []byte) []byte {
	n := 0
	for n < len(leftKey) && n < len(rightKey) && leftKey[n] == rightKey[n] {
		n++
	}
	return rightKey[:min(n+1, len(rightKey))]
}

// removeSpan removes n elements, starting at the given rank.
func (t *tree) removeSpan(rank, n int) {
	for n > 0 {
		path := t.at(rank)
		removeCount := min(n, len(path.leaf().node.elements)-path.leaf().i)
		if removeCount <= 0 {
			return
		}
		t.removeRun(path, removeCount)
		n -= removeCount
	}
}

// removeAll removes the elements with the given keys, which must be sorted. It changes each leaf once.
func (t *tree) removeAll(keys [][]byte) {
	for len(keys) > 0 && !t.pages.owner.space.Stopped() {
		path, exists := t.find(keys[0])
		if !exists {
			keys = keys[1:]
			continue
		}
		t.removeFromLeaf(path, func(e element) bool {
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
		path := t.at(last)
		// rank starts at the leaf's first element.
		rank := last - path.leaf().i
		firstIndex, _ := slices.BinarySearch(ranks, rank)
		leafRanks := ranks[firstIndex:]
		t.removeFromLeaf(path, func(element) bool {
			found := len(leafRanks) > 0 && leafRanks[0] == rank
			rank++
			if found {
				leafRanks = leafRanks[1:]
			}
			return found
		})
		ranks = ranks[:firstIndex]
	}
}

// removeFromLeaf removes the elements of a leaf for which shouldRemove returns true.
func (t *tree) removeFromLeaf(path treePath, shouldRemove func(element) bool) {
	t.markWritten(path)
	leaf := path.leaf().node
	count := len(leaf.elements)
	size := leaf.bytes
	leaf.elements = slices.DeleteFunc(leaf.elements, func(e element) bool {
		if !shouldRemove(e) {
			return false
		}
		t.pages.drop(e)
		return true
	})
	leaf.recountBytes()
	t.rebalance(path, len(leaf.elements)-count, leaf.bytes-size)
}

// remove removes the element at a position, if there is one.
func (t *tree) remove(path treePath) {
	if path.exists() {
		t.removeRun(path, 1)
	}
}

// removeRun removes n elements of one leaf, starting at a position.
func (t *tree) removeRun(path treePath, n int) {
	t.markWritten(path)
	leaf := path.leaf()
	oldBytes := leaf.node.bytes
	t.pages.drop(leaf.node.elements[leaf.i : leaf.i+n]...)
	leaf.node.deleteElements(leaf.i, n)
	t.rebalance(path, -n, leaf.node.bytes-oldBytes)
}

// rebalance updates the counts and merges small nodes after elements were removed from a leaf. countDelta and
// bytesDelta say by how much the leaf has changed, so they are negative.
func (t *tree) rebalance(path treePath, countDelta, bytesDelta int) {
	t.addCounts(path, countDelta, bytesDelta)
	for d := len(path) - 1; d > 0 && t.shrink(path[d-1], path[d].node); d-- {
	}
	for len(t.root.children) == 1 {
		number := t.root.children[0].number
		childNode := t.pages.open(number)
		if childNode.bytes > t.splitBytes(childNode) || childNode.len() == 0 || childNode.hasParts() {
			break
		}
		*t.root = node{elements: childNode.elements, children: childNode.children, bytes: childNode.bytes}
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
	for _, c := range n.children {
		if levels <= 2 {
			t.pages.remove(c.number)
			continue
		}
		childNode := t.pages.open(c.number)
		// Remove the page before descending, so that a cycle in a damaged tree is not followed.
		t.pages.remove(c.number)
		t.removeBelow(childNode, levels-1)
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
	if left.bytes+right.bytes > t.splitBytes(n)*3/4 || left.isInner() != right.isInner() || right.len() == 0 {
		return false
	}
	left.page.touch()
	left.join(right, children[i+1].separator)
	children[i].count += children[i+1].count
	t.pages.remove(children[i+1].number)
	parent.node.deleteChild(i + 1)
	return true
}

package keyspace

// A write stores each node on its path whole. In a hash, set or sorted set these paths are random, so in a large one,
// writes rarely share a page before the store flushes it. Such a collection therefore gets smaller nodes.
//
// The sizes are only the choice of the node that runs a command. The log has the resulting pages, and readers of all
// releases accept pages of any size. So a change of the sizes needs no feature level.
const (
	// smallNodesAbove is the number of elements above which a tree gets smaller nodes.
	smallNodesAbove = 16_384
	// smallNodeItems is how many elements of average size a small leaf holds. A small inner node holds at least as many
	// children, so that long separators do not make the tree deeper.
	smallNodeItems = 32
	// smallInnerBytes is the size of a small inner node whose separators are short.
	smallInnerBytes = 1 << 10
)

// splitBytes returns the size above which n is split. Merges use it too, because they would otherwise undo the splits.
func (t *tree) splitBytes(n *node) int {
	switch {
	case t.hasScatteredWrites && !n.isInner():
		return nodeBytesMax / 2
	case !t.hasSmallNodes():
		return nodeBytesMax
	case n.isInner():
		return min(max(smallInnerBytes, smallNodeItems*(n.bytes/n.len())), nodeBytesMax)
	}
	return min(smallNodeItems*min(t.bytes/t.count, nodeBytesMax), nodeBytesMax)
}

// splitBytesAt is splitBytes for a node that has just grown at a step of a path. If it has grown at its end, as with
// ascending scores, it keeps the usual size, because the next write is likely to change the same page.
func (t *tree) splitBytesAt(s pathStep) int {
	grownIndex := s.i
	if s.node.isInner() {
		// The new child was inserted after the one on the path.
		grownIndex++
	}
	if t.hasSmallNodes() && grownIndex >= s.node.len()-1 {
		return nodeBytesMax
	}
	return t.splitBytes(s.node)
}

func (t *tree) hasSmallNodes() bool {
	kind := t.pages.owner.kind
	return t.count > smallNodesAbove && (kind == KindHash || kind == KindSet || kind == KindZSet)
}

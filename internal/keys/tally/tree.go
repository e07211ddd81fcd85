package tally

import (
	"slices"
	"strings"
)

const (
	// Prefixes end in a separator. People end the parts of a name with a strong one, and join words with a weak one.
	strongSeparators = ":/|"
	weakSeparators   = ".-_#"
	// A key counts toward at most depthMax prefixes, which add at most prefixBytesMax to the prefix of the query.
	depthMax       = 8
	prefixBytesMax = 128
	// If a prefix has more than fewChildren longer prefixes, these probably hold IDs.
	fewChildren = 32
	// nodesMax limits a tree. Above it, the smaller half of the nodes is dropped.
	nodesMax = 8192
	// etcdMark begins the segment of a virtual etcd. The segment of a Redis database is its number, as one byte.
	etcdMark = "\xff"
)

var isSeparator = func() (table [256]bool) {
	for _, c := range []byte(strongSeparators + weakSeparators) {
		table[c] = true
	}
	return table
}()

// Amount is a number of keys with their size.
type Amount struct{ Keys, Bytes float64 }

// Plus returns the sum of two amounts.
func (a Amount) Plus(b Amount) Amount { return Amount{a.Keys + b.Keys, a.Bytes + b.Bytes} }

// Times returns a multiple of the amount.
func (a Amount) Times(factor float64) Amount { return Amount{a.Keys * factor, a.Bytes * factor} }

// Max returns the higher number of keys and the higher size.
func (a Amount) Max(b Amount) Amount { return Amount{max(a.Keys, b.Keys), max(a.Bytes, b.Bytes)} }

func (a Amount) squared() Amount { return Amount{a.Keys * a.Keys, a.Bytes * a.Bytes} }

// shareOf returns the higher of the amount's two shares of a whole.
func (a Amount) shareOf(whole Amount) float64 {
	return max(a.Keys/max(whole.Keys, 1), a.Bytes/max(whole.Bytes, 1))
}

// node has the keys of one database or prefix.
type node struct {
	sum Amount
	// variance is that of sum. In a tree of draws, it is the sum of the squares of the finished draws.
	variance Amount
	// missed bounds what sum lacks because the node was dropped, here or in a merged tree.
	missed Amount
	// dropped bounds the sum of any child that the node lacks.
	dropped Amount
	// children is keyed by what each child adds to the prefix, its segment.
	children map[string]*node

	// inDraw is what the draw with the number draw has added.
	inDraw Amount
	draw   int
}

// Tree sums up keys and bytes by database and name prefix, for "flotilla usage". It drops the smallest prefixes to bound its
// memory. It holds exact counts, or draws: random samples that each estimate all sums. The zero value is empty.
type Tree struct {
	root node
	// nodeCount does not count the root.
	nodeCount int
	// draws counts the calls of BeginDraw.
	draws int
}

// Total returns the sum of all keys.
func (t *Tree) Total() Amount { return t.root.sum }

// Add adds a key of a Redis database. rest is its name without the prefix of the query.
func (t *Tree) Add(db int, rest []byte, amount Amount) {
	t.add(&t.root, amount)
	n := t.child(&t.root, []byte{byte(db)})
	t.add(n, amount)
	start, depth := 0, 0
	for i, c := range rest[:min(len(rest), prefixBytesMax)] {
		if !isSeparator[c] {
			continue
		}
		n = t.child(n, rest[start:i+1])
		t.add(n, amount)
		start = i + 1
		if depth++; depth == depthMax {
			break
		}
	}
	t.bound()
}

// AddEtcd adds a virtual etcd.
func (t *Tree) AddEtcd(name string, amount Amount) {
	t.add(&t.root, amount)
	t.add(t.child(&t.root, []byte(etcdMark+name)), amount)
	t.bound()
}

func (t *Tree) add(n *node, amount Amount) {
	n.sum = n.sum.Plus(amount)
	if t.draws == 0 {
		return
	}
	if n.draw != t.draws {
		n.variance = n.variance.Plus(n.inDraw.squared())
		n.inDraw, n.draw = Amount{}, t.draws
	}
	n.inDraw = n.inDraw.Plus(amount)
}

// child returns a child of a node, which it creates if necessary.
func (t *Tree) child(parent *node, segment []byte) *node {
	n := parent.children[string(segment)]
	if n == nil {
		n = new(node)
		if !t.isDatabase(parent, string(segment)) {
			n.missed, n.dropped = parent.dropped, parent.dropped
		}
		if parent.children == nil {
			parent.children = make(map[string]*node)
		}
		parent.children[string(segment)] = n
		t.nodeCount++
	}
	return n
}

// isDatabase reports whether a child is the node of a Redis database. These are never dropped.
func (t *Tree) isDatabase(parent *node, segment string) bool {
	return parent == &t.root && !strings.HasPrefix(segment, etcdMark)
}

// each visits a node's descendants and then the node.
func (n *node) each(visit func(*node)) {
	for _, child := range n.children {
		child.each(visit)
	}
	visit(n)
}

// BeginDraw says that the keys that are added from now on belong to a new draw.
func (t *Tree) BeginDraw() { t.draws++ }

// Average replaces the sums of the draws by their mean. There must be at least two draws.
func (t *Tree) Average() {
	draws := float64(t.draws)
	t.draws = 0
	t.root.each(func(n *node) {
		squares := n.variance.Plus(n.inDraw.squared())
		n.variance = squares.Plus(n.sum.squared().Times(-1 / draws)).Max(Amount{}).Times(1 / (draws * (draws - 1)))
		n.sum = n.sum.Times(1 / draws)
		n.missed = n.missed.Times(1 / draws)
		n.dropped = n.dropped.Times(1 / draws)
	})
}

// Merge adds the sums of a tree with other keys.
func (t *Tree) Merge(other *Tree) {
	t.merge(&t.root, &other.root)
	t.bound()
}

func (t *Tree) merge(n, other *node) {
	if other.dropped != (Amount{}) {
		for segment, child := range n.children {
			if other.children[segment] == nil && !t.isDatabase(n, segment) {
				child.each(func(lacking *node) {
					lacking.missed = lacking.missed.Plus(other.dropped)
					lacking.dropped = lacking.dropped.Plus(other.dropped)
				})
			}
		}
	}
	for segment, otherChild := range other.children {
		t.merge(t.child(n, []byte(segment)), otherChild)
	}
	n.sum = n.sum.Plus(other.sum)
	n.variance = n.variance.Plus(other.variance)
	n.missed = n.missed.Plus(other.missed)
	n.dropped = n.dropped.Plus(other.dropped)
}

func (t *Tree) bound() {
	if t.nodeCount > nodesMax {
		t.Trim(nodesMax / 2)
	}
}

// Trim drops the smallest nodes, so that at most count remain besides those of the Redis databases.
func (t *Tree) Trim(count int) {
	if t.nodeCount <= count {
		return
	}
	ranks := t.appendRanks(make([]float64, 0, t.nodeCount), &t.root, 1)
	slices.Sort(ranks)
	t.nodeCount = 0
	t.drop(&t.root, 1, ranks[len(ranks)-count-1])
}

// rank says how much a child is worth keeping. That is its share of the tree. But a child with few siblings is no ID, and
// may be listed however small it is. So it inherits some of its parent's rank.
func (t *Tree) rank(parent *node, parentRank float64, child *node) float64 {
	share := child.sum.shareOf(t.root.sum)
	if parent.hasFewChildren() {
		return max(share, parentRank/(2*fewChildren))
	}
	return share
}

func (n *node) hasFewChildren() bool { return len(n.children) <= fewChildren && n.dropped == Amount{} }

func (t *Tree) appendRanks(ranks []float64, n *node, rank float64) []float64 {
	for _, child := range n.children {
		childRank := t.rank(n, rank, child)
		ranks = t.appendRanks(append(ranks, childRank), child, childRank)
	}
	return ranks
}

// drop drops the descendants of a node that have at most rankMax, and counts the others.
func (t *Tree) drop(n *node, rank, rankMax float64) {
	// A map does not shrink, so the children move to a new one.
	var kept map[string]*node
	dropped := n.dropped
	for segment, child := range n.children {
		childRank := t.rank(n, rank, child)
		if childRank <= rankMax && !t.isDatabase(n, segment) {
			dropped = dropped.Max(child.sum.Plus(child.missed))
			continue
		}
		if kept == nil {
			kept = make(map[string]*node)
		}
		kept[segment] = child
		t.nodeCount++
		t.drop(child, childRank, rankMax)
	}
	n.children, n.dropped = kept, dropped
}

package keyspace

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
)

// Commands such as COPY and ZUNIONSTORE create a whole collection at once. A large collection consists of B-trees whose
// nodes are stored as separate records, called pages. These commands write the leaves directly in encoded form. Inserting
// the elements one by one would take ten times as long, and keep all of them decoded in memory.

// copyPages copies a hash, set, list, sorted set or virtual etcd to the key dst, page by page. It returns false if that
// key cannot have pages.
func (l *largeValue) copyPages(dst *Key) bool {
	if !dst.canHavePages() {
		return false
	}
	copiedValue := &largeValue{pages: newPages(dst)}
	copiedValue.pages.nextNumber = l.pages.nextNumber
	copiedValue.pages.freeNumbers = l.pages.freeNumbers
	// Sharing the trees is safe, because copiedValue is only used for encoding.
	copiedValue.first, copiedValue.second = l.first, l.second
	dst.touch()
	dst.state = state{exists: true, kind: l.pages.owner.kind, pagesID: copiedValue.pages.id, body: copiedValue.encode()}
	dst.value = nil
	l.pages.copySubtree(l.first.root, copiedValue.pages, 1 /* level */)
	l.pages.copySubtree(l.second.root, copiedValue.pages, 1 /* level */)
	return true
}

// copySubtree recursively copies the pages that n refers to. They keep their page numbers. A missing page is not loaded yet,
// so the command will run again. A collection is torn if it refers to a page that is gone.
func (p *pages) copySubtree(n *node, dst *pages, level int) {
	space := p.owner.space
	if level > LevelsMax {
		p.markTorn()
	}
	for _, e := range n.elements {
		for _, number := range slices.Concat(e.keyParts.pageNumbers(), e.parts.pageNumbers()) {
			part := p.key(number)
			dst.store(number, KindRawPage, part.pageBody())
			if !part.isMissing && (!part.exists || part.kind != KindRawPage) {
				p.markTorn()
			}
		}
	}
	for _, child := range n.children {
		if space.Stopped() || len(space.missingKeys) >= space.missingPagesMax() {
			return
		}
		k := p.key(child.number)
		if k.Exists() && k.kind == KindPage && k.value == nil && len(k.body) > 0 && k.body[0] == plainLeaf {
			dst.store(child.number, KindPage, k.body)
			continue
		}
		childNode := p.open(child.number)
		dst.store(child.number, KindPage, childNode.encode())
		p.copySubtree(childNode, dst, level+1)
	}
}

// store creates a new page with an encoded body.
func (p *pages) store(number uint32, kind Kind, body []byte) {
	k := p.key(number)
	k.isLoaded = true
	k.setPage(body)
	k.kind = kind
}

// Fill adds members to an empty sorted set. The names must be distinct, and no score may be NaN.
func (z *ZSet) Fill(names [][]byte, scores []float64) {
	size := 0
	canBulkLoad := z.key.canHavePages()
	for _, name := range names {
		size += scoreBytes + itemBytes(name)
		canBulkLoad = canBulkLoad && !largestring.NeedsPages(scoreBytes+len(name))
	}
	space := z.key.space
	if space.Stopped() {
		return
	}
	if size <= inlineBytesMax || !canBulkLoad {
		for i := 0; i < len(names) && !space.Stopped(); i++ {
			z.Put(names[i], scores[i])
		}
		return
	}
	z.key.touch()
	z.large = newLarge(z.key)
	score := func(i int) float64 {
		if scores[i] == 0 {
			// Normalize -0 to 0.
			return 0
		}
		return scores[i]
	}
	z.large.first.fill(names, scoreBytes, func(i int) uint64 { return rankBits(score(i)) }, func(int) []byte { return nil })
	var value [scoreBytes]byte
	z.large.second.fill(names, positionBytes, func(i int) uint64 { return uint64(fieldPosition(names[i])) }, func(i int) []byte {
		return binary.BigEndian.AppendUint64(value[:0], math.Float64bits(score(i)))
	})
}

// fill bulk-loads an empty tree with one element for each name. The key of element i is the low numberBytes bytes of
// sortNumber(i), followed by the name.
func (t *tree) fill(names [][]byte, numberBytes int, sortNumber func(i int) uint64, valueOf func(i int) []byte) {
	type sortKey struct {
		number uint64
		i      int
	}
	sortKeys := make([]sortKey, len(names))
	for i := range sortKeys {
		sortKeys[i] = sortKey{sortNumber(i), i}
	}
	slices.SortFunc(sortKeys, func(a, b sortKey) int {
		if a.number != b.number {
			return cmp.Compare(a.number, b.number)
		}
		return bytes.Compare(names[a.i], names[b.i])
	})
	var leaves []child
	var key, lastKey, body []byte
	for _, sk := range sortKeys {
		key = append(binary.BigEndian.AppendUint64(key[:0], sk.number<<(64-8*numberBytes))[:numberBytes], names[sk.i]...)
		e := element{key: key, value: valueOf(sk.i)}
		if len(leaves) == 0 || len(body)+e.bytes() > filledBytes() {
			t.storeLeaf(leaves, body)
			leaves = append(leaves, child{number: t.pages.newNumber(), separator: bytes.Clone(separator(lastKey, key))})
			body = append(body[:0], plainLeaf)
		}
		body = appendItem(appendItem(body, e.key), e.value)
		leaves[len(leaves)-1].count++
		t.count++
		t.bytes += e.bytes()
		key, lastKey = lastKey, key
	}
	t.storeLeaf(leaves, body)
	t.root = t.buildInner(leaves)
}

// filledBytes returns the target size of bulk-loaded nodes, which leaves room for later inserts.
func filledBytes() int { return nodeBytesMax * 7 / 8 }

// storeLeaf stores the last of the leaves, if there is one.
func (t *tree) storeLeaf(leaves []child, body []byte) {
	if len(leaves) > 0 {
		t.pages.store(leaves[len(leaves)-1].number, KindPage, bytes.Clone(body))
	}
}

// buildInner builds the inner nodes above one level of nodes, and returns the root.
func (t *tree) buildInner(children []child) *node {
	for {
		var levelNodes []*node
		for _, c := range children {
			last := len(levelNodes) - 1
			isLastFull := last >= 0 && levelNodes[last].len() >= childrenMin && levelNodes[last].bytes+c.bytes() > filledBytes()
			if last < 0 || isLastFull {
				levelNodes = append(levelNodes, new(node))
			}
			n := levelNodes[len(levelNodes)-1]
			n.insertChild(n.len(), c)
		}
		if len(levelNodes) == 1 {
			return levelNodes[0]
		}
		children = children[:0]
		for _, n := range levelNodes {
			children = append(children, child{number: t.pages.add(n), count: n.count(), separator: n.children[0].separator})
		}
	}
}

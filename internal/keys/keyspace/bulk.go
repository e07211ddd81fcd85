package keyspace

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
)

// Commands such as COPY and ZUNIONSTORE make a whole collection at once. They write its leaves in stored form. Inserting
// the elements one by one would take ten times as long, and keep all of them decoded in memory.

// copyPages gives another key a copy of a hash, set, list or sorted set, page by page. It returns false if that key cannot have
// the same pages.
func (l *large) copyPages(to *Key) bool {
	if !to.hasPages() {
		return false
	}
	copied := &large{pages: newPages(to)}
	copied.pages.next, copied.pages.free = l.pages.next, l.pages.free
	copied.first, copied.second = l.first, l.second // only to be encoded
	to.touch()
	to.state, to.value = state{there: true, kind: l.pages.owner.kind, pages: copied.pages.id, body: copied.encode()}, nil
	l.pages.copyBelow(l.first.top, copied.pages, 1)
	l.pages.copyBelow(l.second.top, copied.pages, 1)
	return true
}

// copyBelow copies the pages that a node names, and those below them. They keep their numbers.
func (p *pages) copyBelow(n *node, to *pages, level int) {
	space := p.owner.space
	space.torn = space.torn || level > levelsMax
	for _, e := range n.elements {
		for _, number := range slices.Concat(e.keyParts.all(), e.parts.all()) {
			part := p.key(number)
			to.store(number, KindText, part.pageBody())
			space.torn = space.torn || !part.missing && (!part.there || part.kind != KindText)
		}
	}
	for _, child := range n.kids {
		if space.Stopped() || len(space.missing) >= space.mayAsk() {
			return
		}
		k := p.key(child.number)
		if k.Exists() && k.kind == KindPage && k.value == nil && len(k.body) > 0 && k.body[0] == plainLeaf {
			to.store(child.number, KindPage, k.body)
			continue
		}
		below := p.open(child.number)
		to.store(child.number, KindPage, below.encode())
		p.copyBelow(below, to, level+1)
	}
}

// store sets a page that does not exist yet.
func (p *pages) store(number uint32, kind Kind, body []byte) {
	k := p.key(number)
	k.loaded = true
	k.setPage(body)
	k.kind = kind
}

// Fill adds members to an empty sorted set. No name may be there twice, and the scores must be numbers.
func (z *ZSet) Fill(names [][]byte, scores []float64) {
	size, plain := 0, z.key.hasPages()
	for _, name := range names {
		size += scoreBytes + itemBytes(name)
		plain = plain && !largestring.Has(scoreBytes+len(name))
	}
	space := z.key.space
	if space.Stopped() {
		return
	}
	if size <= packedMax || !plain {
		for i := 0; i < len(names) && !space.Stopped(); i++ {
			z.Put(names[i], scores[i])
		}
		return
	}
	z.key.touch()
	z.large = newLarge(z.key)
	score := func(i int) float64 {
		if scores[i] == 0 {
			return 0 // not -0, which is equal
		}
		return scores[i]
	}
	z.large.first.fill(names, scoreBytes, func(i int) uint64 { return rankBits(score(i)) }, func(int) []byte { return nil })
	var value [scoreBytes]byte
	z.large.second.fill(names, placeBytes, func(i int) uint64 { return uint64(fieldPlace(names[i])) }, func(i int) []byte {
		return binary.BigEndian.AppendUint64(value[:0], math.Float64bits(score(i)))
	})
}

// fill fills an empty tree with an element for each name. Its key is the lowest bytes of a number, and then the name.
func (t *tree) fill(names [][]byte, numberBytes int, number func(i int) uint64, value func(i int) []byte) {
	type sorted struct {
		number uint64
		i      int
	}
	order := make([]sorted, len(names))
	for i := range order {
		order[i] = sorted{number(i), i}
	}
	slices.SortFunc(order, func(a, b sorted) int {
		if a.number != b.number {
			return cmp.Compare(a.number, b.number)
		}
		return bytes.Compare(names[a.i], names[b.i])
	})
	var leaves []kid
	var key, last, body []byte
	for _, x := range order {
		key = append(binary.BigEndian.AppendUint64(key[:0], x.number<<(64-8*numberBytes))[:numberBytes], names[x.i]...)
		e := element{key: key, value: value(x.i)}
		if len(leaves) == 0 || len(body)+e.bytes() > filledBytes() {
			t.storeLeaf(leaves, body)
			leaves = append(leaves, kid{number: t.pages.newNumber(), from: bytes.Clone(separator(last, key))})
			body = append(body[:0], plainLeaf)
		}
		body = appendItem(appendItem(body, e.key), e.value)
		leaves[len(leaves)-1].count++
		t.count++
		t.bytes += e.bytes()
		key, last = last, key
	}
	t.storeLeaf(leaves, body)
	t.top = t.stack(leaves)
}

// filledBytes is how full the nodes of a new tree are. The rest is room for later elements.
func filledBytes() int { return nodeMax * 7 / 8 }

// storeLeaf stores the last of the leaves, if there is one.
func (t *tree) storeLeaf(leaves []kid, body []byte) {
	if len(leaves) > 0 {
		t.pages.store(leaves[len(leaves)-1].number, KindPage, bytes.Clone(body))
	}
}

// stack makes the inner nodes above some nodes of one level, and returns the top.
func (t *tree) stack(kids []kid) *node {
	for {
		var level []*node
		for _, k := range kids {
			if last := len(level) - 1; last < 0 || level[last].len() >= kidsMin && level[last].bytes+k.bytes() > filledBytes() {
				level = append(level, new(node))
			}
			n := level[len(level)-1]
			n.insertKid(n.len(), k)
		}
		if len(level) == 1 {
			return level[0]
		}
		kids = kids[:0]
		for _, n := range level {
			kids = append(kids, kid{number: t.pages.add(n), count: n.count(), from: n.kids[0].from})
		}
	}
}

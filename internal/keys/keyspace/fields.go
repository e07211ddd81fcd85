package keyspace

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
)

// fields is a tree that maps names to values, ordered by scan position.
type fields struct{ *tree }

// positionBytes is how many leading bytes of the scan position precede a name in its tree key. Ties are ordered by
// name.
const positionBytes = 4

func fieldKey(name []byte) []byte {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, positionBytes+len(name)), fieldPosition(name))
	return append(b, name...)
}

func fieldPosition(name []byte) uint32 { return uint32(scanPosition(name) >> (63 - 8*positionBytes)) }

func (e element) name() []byte {
	if len(e.key) < positionBytes {
		return nil
	}
	return e.key[positionBytes:]
}

// cursor is the scan cursor at an element.
func (e element) cursor() uint64 {
	if len(e.key) < positionBytes {
		return 0
	}
	return uint64(binary.BigEndian.Uint32(e.key))<<(63-8*positionBytes) | 1
}

func (f fields) get(name []byte) (value []byte, exists bool) {
	at, exists := f.find(fieldKey(name))
	if !exists {
		return nil, false
	}
	e, _ := at.element()
	return e.value, true
}

func (f fields) put(name, value []byte) (added bool) {
	key := fieldKey(name)
	at, exists := f.find(key)
	if exists {
		f.replace(at, value)
		return false
	}
	f.insert(at, element{key: key, value: value})
	return true
}

func (f fields) delete(name []byte) bool {
	at, exists := f.find(fieldKey(name))
	if exists {
		f.remove(at)
	}
	return exists
}

func (f fields) all(visit func(element) bool) { f.each(f.at(0), false, visit) }

// scan is the tree's equivalent of the package-level function scan.
func (f fields) scan(cursor uint64, count int, visit func(element)) (next uint64) {
	if f.count <= scanPageMin || cursor == 0 && f.count <= count {
		f.all(func(e element) bool {
			visit(e)
			return true
		})
		return 0
	}
	from := binary.BigEndian.AppendUint32(nil, uint32(cursor>>(63-8*positionBytes)))
	at, _ := f.find(from)
	visited := 0
	last := uint64(0)
	f.each(at, false, func(e element) bool {
		visited++
		if visited > max(count, scanPageMin) && e.cursor() != last {
			next = e.cursor()
			return false
		}
		last = e.cursor()
		visit(e)
		return true
	})
	return next
}

// sample visits n distinct random elements, or all elements if there are not more than n.
func (t *tree) sample(rng *rand.Rand, n int, visit func(element)) {
	if n >= t.count {
		t.each(t.at(0), false, func(e element) bool {
			visit(e)
			return true
		})
		return
	}
	drawn := t.draw(rng, n)
	rng.Shuffle(len(drawn), func(i, j int) { drawn[i], drawn[j] = drawn[j], drawn[i] })
	for _, e := range drawn {
		visit(e)
	}
}

// draw returns n distinct random elements in tree order. The tree must have more than n elements.
func (t *tree) draw(rng *rand.Rand, n int) []element {
	if !t.pages.owner.space.MayBuild(n * elementBytes) {
		return nil
	}
	ranks := make([]int, 0, max(n, 0))
	drawn := make([]element, 0, max(n, 0))
	sample(rng, n, t.count, func(i int) { ranks = append(ranks, i) })
	slices.Sort(ranks)
	for len(ranks) > 0 && !t.pages.owner.space.Stopped() {
		leaf := t.at(ranks[0]).leaf()
		first := ranks[0] - leaf.i
		end := len(leaf.node.elements)
		// Skip the rank if its page is missing.
		if leaf.i >= end {
			ranks = ranks[1:]
		}
		for ; len(ranks) > 0 && ranks[0]-first < end; ranks = ranks[1:] {
			drawn = append(drawn, leaf.node.elements[ranks[0]-first].whole())
		}
	}
	return drawn
}

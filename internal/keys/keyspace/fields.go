package keyspace

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
)

// fieldTree is the B-tree in which a large hash, set or sorted set looks up its names. It is ordered by a hash of the name,
// the scan position, so that the cursors of HSCAN and its relatives stay valid while the collection changes.
type fieldTree struct{ *tree }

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

// cursor returns the cursor with which a scan continues at this element.
func (e element) cursor() uint64 {
	if len(e.key) < positionBytes {
		return 0
	}
	return cursorAt(uint64(binary.BigEndian.Uint32(e.key)) << (63 - 8*positionBytes))
}

func (f fieldTree) get(name []byte) (value []byte, exists bool) {
	pos, exists := f.find(fieldKey(name))
	if !exists {
		return nil, false
	}
	e, _ := pos.element()
	return e.value, true
}

func (f fieldTree) put(name, value []byte) (isNew bool) {
	key := fieldKey(name)
	pos, exists := f.find(key)
	if exists {
		f.replace(pos, value)
		return false
	}
	f.insert(pos, element{key: key, value: value})
	return true
}

func (f fieldTree) delete(name []byte) bool {
	pos, exists := f.find(fieldKey(name))
	if exists {
		f.remove(pos)
	}
	return exists
}

func (f fieldTree) eachElement(visit func(element) bool) {
	f.each(f.at(0), false /* backwards */, visit)
}

// scan is the tree's equivalent of the package-level function scan.
func (f fieldTree) scan(cursor uint64, count int, visit func(element)) (next uint64) {
	fitsFirstPage := cursor == 0 && f.count <= count
	if f.count <= scanPageMin || fitsFirstPage {
		f.eachElement(func(e element) bool {
			visit(e)
			return true
		})
		return 0
	}
	startKey := binary.BigEndian.AppendUint32(nil, uint32(cursorAt(cursor)>>(63-8*positionBytes)))
	pos, _ := f.find(startKey)
	visitedCount := 0
	lastCursor := uint64(0)
	f.each(pos, false /* backwards */, func(e element) bool {
		visitedCount++
		if visitedCount > max(count, scanPageMin) && e.cursor() != lastCursor {
			next = e.cursor()
			return false
		}
		lastCursor = e.cursor()
		visit(e)
		return true
	})
	return next
}

// sample visits n distinct random elements, or all elements if there are not more than n.
func (t *tree) sample(rng *rand.Rand, n int, visit func(element)) {
	if n >= t.count {
		t.each(t.at(0), false /* backwards */, func(e element) bool {
			visit(e)
			return true
		})
		return
	}
	elements := t.randomElements(rng, n)
	rng.Shuffle(len(elements), func(i, j int) { elements[i], elements[j] = elements[j], elements[i] })
	for _, e := range elements {
		visit(e)
	}
}

// randomElements returns n distinct random elements in tree order. The tree must have more than n elements.
func (t *tree) randomElements(rng *rand.Rand, n int) []element {
	if !t.pages.owner.space.MayBuild(n * elementBytes) {
		return nil
	}
	ranks := make([]int, 0, max(n, 0))
	elements := make([]element, 0, max(n, 0))
	sample(rng, n, t.count, func(i int) { ranks = append(ranks, i) })
	slices.Sort(ranks)
	for len(ranks) > 0 && !t.pages.owner.space.Stopped() {
		leaf := t.at(ranks[0]).leaf()
		leafStartRank := ranks[0] - leaf.i
		end := len(leaf.node.elements)
		// Skip the rank if its page is missing.
		if leaf.i >= end {
			ranks = ranks[1:]
		}
		for ; len(ranks) > 0 && ranks[0]-leafStartRank < end; ranks = ranks[1:] {
			elements = append(elements, leaf.node.elements[ranks[0]-leafStartRank].withValue())
		}
	}
	return elements
}

package keyspace

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
)

// fields is a tree of names with values, in the order of their places in a scan.
type fields struct{ *tree }

// placeBytes is how much of a name's place stands before it in its key. Names with the same beginning of their
// places are in the order of the names.
const placeBytes = 4

func fieldKey(name []byte) []byte {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, placeBytes+len(name)), fieldPlace(name))
	return append(b, name...)
}

func fieldPlace(name []byte) uint32 { return uint32(scanPlace(name) >> (63 - 8*placeBytes)) }

func (e element) name() []byte {
	if len(e.key) < placeBytes {
		return nil
	}
	return e.key[placeBytes:]
}

// cursor is the scan cursor at an element.
func (e element) cursor() uint64 {
	if len(e.key) < placeBytes {
		return 0
	}
	return uint64(binary.BigEndian.Uint32(e.key))<<(63-8*placeBytes) | 1
}

func (f fields) get(name []byte) (value []byte, there bool) {
	at, there := f.find(fieldKey(name))
	if !there {
		return nil, false
	}
	e, _ := at.element()
	return e.value, true
}

func (f fields) put(name, value []byte) (added bool) {
	key := fieldKey(name)
	at, there := f.find(key)
	if there {
		f.replace(at, value)
		return false
	}
	f.insert(at, element{key: key, value: value})
	return true
}

func (f fields) delete(name []byte) bool {
	at, there := f.find(fieldKey(name))
	if there {
		f.remove(at)
	}
	return there
}

func (f fields) all(visit func(element) bool) { f.each(f.at(0), false, visit) }

// scan is like the function scan.
func (f fields) scan(cursor uint64, count int, visit func(element)) (next uint64) {
	if f.count <= scanWhole || cursor == 0 && f.count <= count {
		f.all(func(e element) bool { visit(e); return true })
		return 0
	}
	from := binary.BigEndian.AppendUint32(nil, uint32(cursor>>(63-8*placeBytes)))
	at, _ := f.find(from)
	visited, last := 0, uint64(0)
	f.each(at, false, func(e element) bool {
		visited++
		if visited > max(count, scanWhole) && e.cursor() != last {
			next = e.cursor()
			return false
		}
		last = e.cursor()
		visit(e)
		return true
	})
	return next
}

// sample is like the function sample.
func (t *tree) sample(rng *rand.Rand, n int, visit func(element)) {
	if n >= t.count {
		t.each(t.at(0), false, func(e element) bool { visit(e); return true })
		return
	}
	drawn := t.draw(rng, n)
	rng.Shuffle(len(drawn), func(i, j int) { drawn[i], drawn[j] = drawn[j], drawn[i] })
	for _, e := range drawn {
		visit(e)
	}
}

// draw returns n random elements, in their order. There must be more.
func (t *tree) draw(rng *rand.Rand, n int) []element {
	if !t.pages.owner.space.MayBuild(n * elementBytes) {
		return nil
	}
	ranks, drawn := make([]int, 0, max(n, 0)), make([]element, 0, max(n, 0))
	sample(rng, n, t.count, func(i int) { ranks = append(ranks, i) })
	slices.Sort(ranks)
	for len(ranks) > 0 && !t.pages.owner.space.Stopped() {
		leaf := t.at(ranks[0]).leaf()
		first, end := ranks[0]-leaf.i, len(leaf.node.elements)
		if leaf.i >= end { // the page is missing
			ranks = ranks[1:]
		}
		for ; len(ranks) > 0 && ranks[0]-first < end; ranks = ranks[1:] {
			drawn = append(drawn, leaf.node.elements[ranks[0]-first].whole())
		}
	}
	return drawn
}

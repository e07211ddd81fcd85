package keyspace

import (
	"encoding/binary"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
)

// A collection of up to packedMax bytes is stored in its key. A larger one has pages: keys of their own, which
// only this package knows. A command reads and writes those that it needs.
var packedMax = 8 << 10

// SmallPages makes collections and strings use pages early, and deep trees, until restore is called. It is for tests.
func SmallPages(packed, node int) (restore func()) {
	packedBefore, nodeBefore, partBefore, strings := packedMax, nodeMax, partBytes, largestring.SmallPages(packed, max(node/8, 3))
	packedMax, nodeMax, partBytes = packed, node, max(packed/2, 3)
	return func() { packedMax, nodeMax, partBytes = packedBefore, nodeBefore, partBefore; strings() }
}

// Flags in the stored Kind.
const (
	Large Kind = 0x40 // a collection or string has pages
	Timed Kind = 0x10 // the key needs a sweep, such as a large hash with fields that expire
)

// Kinds of records that are no keys.
const (
	KindPage Kind = 0x20 // a page of a collection
	KindRest Kind = 0x21 // a deleted collection, or large string, whose pages are not removed yet
	KindText Kind = 0x22 // a page of a large string, or of a large value in a collection

	KindReceipt Kind = 0x23 // see Receipt
)

// pagesID is the ID of a collection that has pages, otherwise 0.
func (s *Stored) pagesID() uint64 {
	if s.Kind&Large == 0 || len(s.Body) < 8 {
		return 0
	}
	return binary.BigEndian.Uint64(s.Body)
}

// Plain is the kind without its flags.
func (k Kind) Plain() Kind { return k &^ (Large | Timed) }

// pages are the pages of a collection. Each change of a page also changes the collection's key. So whoever knows
// the key's version knows all pages.
type pages struct {
	owner *Key
	id    uint64   // no other collection of the key ever has it; 0 if there can be no pages
	next  uint32   // the lowest number that was never used
	free  []uint32 // lower numbers that no page has, or some of them
}

const (
	freeMax       = 32 // numbers that are remembered for later pages
	pageNumberMax = 1<<32 - 1
)

// hasPages reports whether the key can have pages. Their names are longer than the key's.
func (k *Key) hasPages() bool { return keyname.HasPages(k.name) }

// mayAsk is how many pages that are missing a visit of many elements asks for at once. It grows with the number of
// those that are there, because most visits need few.
func (s *Space) mayAsk() int { return min(16+4*s.pages, 4096) }

func newPages(owner *Key) *pages { return &pages{owner: owner, id: owner.space.newID() | 1} }

// key returns a page's key.
func (p *pages) key(number uint32) *Key {
	k := p.owner.space.Stored(keyname.Page(p.owner.name, p.id, number))
	k.owner, k.of = p.owner, p.id
	return k
}

// open returns a page.
func (p *pages) open(number uint32) *node {
	k := p.key(number)
	asked := k.missing
	k.ahead = false
	if k.Exists() && k.kind != KindPage { // it was read after the collection had changed
		p.owner.space.torn = true
		return new(node)
	}
	n := open(k, KindPage, decodePage)
	if k.missing && !asked {
		p.askAround(number)
	}
	p.owner.space.torn = p.owner.space.torn || !k.there && !k.missing
	if n.torso {
		k.value = nil // read it again when the part is there
	}
	return n
}

// askAround asks for pages with near numbers too, if one is missing. A program that takes one element after another needs
// them next. It asks for more the more pages the program has read, so that it soon has all.
func (p *pages) askAround(number uint32) {
	if number >= p.next {
		return // only damaged collections have such pages
	}
	n := uint32(min(4*p.owner.space.pages, 4096))
	if p.owner.space.scattered {
		n = 4 * max(p.readInARow(number, -1), p.readInARow(number, 1))
	}
	for near := number - min(n, number); near < number+min(n, p.next-number); near++ {
		k := p.key(near)
		k.ahead = k.ahead || !k.loaded && !k.missing
		k.load()
	}
}

// readInARow counts the pages next to one that the program has read, in one direction. A few may be chance, and count
// as none.
func (p *pages) readInARow(number uint32, step int32) (n uint32) {
	const chance, most = 3, 1024
	for ; n < most; n++ {
		number += uint32(step)
		if k := p.owner.space.keys[string(keyname.Page(p.owner.name, p.id, number))]; k == nil || !k.read || k.ahead {
			break
		}
	}
	if n <= chance {
		return 0
	}
	return n
}

// ExpectScattered says that programs have many commands that each need other pages of a collection. Pages are then
// asked for ahead only if the program has gone through those before them. Otherwise each program would read whole
// collections.
func (s *Space) ExpectScattered() { s.scattered = true }

// add makes a page of a node, and returns its number.
func (p *pages) add(n *node) uint32 {
	number, k := p.fresh()
	n.page = k
	k.touch()
	k.state, k.value = state{there: true, kind: KindPage}, n
	return number
}

// fresh returns a page that does not exist yet, and its number.
func (p *pages) fresh() (number uint32, k *Key) {
	number = p.newNumber()
	k = p.key(number)
	k.loaded = true
	return number, k
}

// newNumber returns a number that no page has.
func (p *pages) newNumber() (number uint32) {
	if last := len(p.free) - 1; last >= 0 {
		number, p.free = p.free[last], p.free[:last]
		return number
	}
	p.next++
	return p.next - 1
}

// remove removes a page, which need not have been read.
func (p *pages) remove(number uint32) {
	p.key(number).remove()
	if len(p.free) < freeMax {
		p.free = append(p.free, number)
	}
}

// encode begins the body of a collection's key. The state machine reads the ID.
func (p *pages) encode() []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 256), p.id)
	b = binary.AppendUvarint(b, uint64(p.next))
	b = binary.AppendUvarint(b, uint64(len(p.free)))
	for _, number := range p.free {
		b = binary.AppendUvarint(b, uint64(number))
	}
	return b
}

// decodePages reads what encode wrote.
func decodePages(owner *Key, r *reader) *pages {
	p := &pages{owner: owner}
	if len(r.rest) < 8 {
		r.failed = true
		return p
	}
	p.id, r.rest = binary.BigEndian.Uint64(r.rest), r.rest[8:]
	p.next = uint32(min(r.number(), pageNumberMax))
	for n := r.number(); n > 0 && !r.failed; n-- {
		p.free = append(p.free, uint32(min(r.number(), pageNumberMax)))
	}
	p.free = slices.Clip(p.free)
	return p
}

// large is a collection that has pages: a tree, and for a sorted set another one.
type large struct {
	pages         *pages
	first, second *tree
}

// newLarge begins to store a collection in pages.
func newLarge(owner *Key) *large {
	l := &large{pages: newPages(owner)}
	owner.pages = l.pages.id
	l.first, l.second = newTree(l.pages), newTree(l.pages)
	return l
}

func (l *large) encode() []byte {
	b := l.first.encode(l.pages.encode())
	if l.second.count > 0 {
		b = l.second.encode(b)
	}
	return b
}

func decodeLarge(owner *Key, body []byte) *large {
	r := &reader{rest: body}
	l := newHead(owner, r)
	if len(r.rest) > 0 {
		l.second = decodeTree(l.pages, r)
	}
	return l
}

// newHead reads a collection with one tree. What follows is left in r.
func newHead(owner *Key, r *reader) *large {
	l := &large{pages: decodePages(owner, r)}
	l.first, l.second = decodeTree(l.pages, r), newTree(l.pages)
	return l
}

func (l *large) size() int { return l.first.bytes + l.second.bytes }

// fields is the tree of a hash or set.
func (l *large) fields() fields { return fields{l.first} }

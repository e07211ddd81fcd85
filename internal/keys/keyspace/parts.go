package keyspace

import (
	"encoding/binary"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// dividedBytesMax is the maximum size of a tree key or value: the largest element, plus a prefix of up to 8 bytes.
const dividedBytesMax = limits.ElementBytesMax + 8

// partBytes is the page size for large keys and values.
var partBytes = 256 << 10

// parts lists the pages that hold a tree key or value that is too large for a node. Such a key or value is called divided.
// Pages are separate records in the store, and these contain raw bytes.
type parts struct {
	pages   *pages
	numbers []uint32
	// size is the length of the whole key or value.
	size int
}

// divide stores a large key or value in separate pages. It returns nil if the value is small, if it exceeds
// dividedBytesMax, or if such pages are not allowed.
func (p *pages) divide(value []byte) *parts {
	if p.id == 0 || !largestring.NeedsPages(len(value)) || len(value) > dividedBytesMax {
		return nil
	}
	s := &parts{pages: p, size: len(value)}
	for part := range slices.Chunk(value, partBytes) {
		number, k := p.allocate()
		k.setPage(part)
		s.numbers = append(s.numbers, number)
	}
	return s
}

// join reads and concatenates the pages. If some are missing (not loaded yet), the result is shorter than s.size. If one is
// gone or does not fit, join marks the collection as torn, that is, inconsistent.
func (s *parts) join() []byte {
	space := s.pages.owner.space
	space.workBytes += s.size
	space.Handles(s.size)
	if space.Exhausted() {
		return nil
	}
	value := make([]byte, 0, s.size)
	for _, number := range s.numbers {
		k := s.pages.key(number)
		part := k.pageBody()
		if !k.isMissing && (!k.exists || k.kind != KindRawPage || len(value)+len(part) > s.size) {
			s.pages.markTorn()
		}
		if space.Stopped() {
			return nil
		}
		value = append(value, part...)
	}
	return value
}

// drop removes the pages that hold the large keys and values of the elements.
func (p *pages) drop(elements ...element) {
	for _, e := range elements {
		for _, s := range [2]*parts{e.keyParts, e.parts} {
			for _, number := range s.pageNumbers() {
				p.remove(number)
			}
		}
	}
}

func (s *parts) pageNumbers() []uint32 {
	if s == nil {
		return nil
	}
	return s.numbers
}

// withValue returns the element, loading its value from separate pages if necessary.
func (e *element) withValue() element {
	if e.parts != nil && e.value == nil {
		value := e.parts.join()
		// Do not cache the value if pages are missing.
		if len(value) < e.parts.size {
			return element{key: e.key, value: value}
		}
		e.value = value
	}
	return *e
}

func (n *node) hasParts() bool {
	return slices.ContainsFunc(n.elements, func(e element) bool { return e.parts != nil || e.keyParts != nil })
}

// encodeDivided encodes a leaf that has large keys or values.
func (n *node) encodeDivided() []byte {
	b := []byte{dividedLeaf}
	for _, e := range n.elements {
		b = appendDivided(appendDivided(b, e.key, e.keyParts), e.value, e.parts)
	}
	return b
}

// decodeDivided decodes what encodeDivided wrote. It loads large keys at once, because searches need them.
func (n *node) decodeDivided(p *pages, body []byte) {
	for r := (reader{rest: body}); len(r.rest) > 0; {
		var e element
		e.key, e.keyParts = r.readDivided(p)
		e.value, e.parts = r.readDivided(p)
		if r.failed {
			break
		}
		if e.keyParts != nil {
			e.key = e.keyParts.join()
			n.incomplete = n.incomplete || len(e.key) < e.keyParts.size
		}
		n.elements = append(n.elements, e)
	}
	n.recountBytes()
}

// appendDivided appends a key or value. A small one is encoded as 0 followed by an item. A large one is encoded as the
// page count, the page numbers and the total size.
func appendDivided(dst, bytes []byte, location *parts) []byte {
	if location == nil {
		return appendItem(append(dst, 0), bytes)
	}
	dst = binary.AppendUvarint(dst, uint64(len(location.numbers)))
	for _, number := range location.numbers {
		dst = binary.AppendUvarint(dst, uint64(number))
	}
	return binary.AppendUvarint(dst, uint64(location.size))
}

func (r *reader) readDivided(p *pages) (bytes []byte, location *parts) {
	n := r.number()
	if n == 0 {
		return r.item(), nil
	}
	location = &parts{pages: p}
	for ; n > 0 && !r.failed; n-- {
		location.numbers = append(location.numbers, uint32(min(r.number(), pageNumberMax)))
	}
	location.size = int(min(r.number(), dividedBytesMax))
	return nil, location
}

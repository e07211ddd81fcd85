package keyspace

import (
	"encoding/binary"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
)

// A collection of up to inlineBytesMax bytes is stored in its key. A larger one is split into pages, which are separate
// internal keys. A command reads and writes only the pages that it needs.
var inlineBytesMax = 8 << 10

// SmallPages lowers the size thresholds until the returned function is called, so that tests get pages and deep trees
// from small values.
func SmallPages(inlineBytes, nodeBytes int) (restore func()) {
	oldInlineBytes, oldNodeBytes, oldPartBytes := inlineBytesMax, nodeBytesMax, partBytes
	restoreStrings := largestring.SmallPages(inlineBytes, max(nodeBytes/8, 3))
	inlineBytesMax = inlineBytes
	nodeBytesMax = nodeBytes
	partBytes = max(inlineBytes/2, 3)
	return func() {
		inlineBytesMax, nodeBytesMax, partBytes = oldInlineBytes, oldNodeBytes, oldPartBytes
		restoreStrings()
	}
}

// Flags in the stored Kind.
const (
	// FlagLarge marks a collection or string that has pages.
	FlagLarge Kind = 0x40
	// FlagTimed marks a key from which a sweep must remove expired data, such as a hash with expiring fields.
	FlagTimed Kind = 0x10
)

// The kinds of internal records, which clients do not see as keys.
const (
	// KindPage is a page of a collection.
	KindPage Kind = 0x20
	// KindCleanup is a deleted collection or large string whose pages have not been removed yet.
	KindCleanup Kind = 0x21
	// KindRawPage is a page of a large string, or of a large value in a collection.
	KindRawPage Kind = 0x22

	// KindReceipt is the saved reply of a command that must not run twice; see Receipt.
	KindReceipt Kind = 0x23
)

// PagesID returns the ID of the value's pages, or 0 if it has none.
func (s *Stored) PagesID() uint64 {
	if s.Kind&FlagLarge == 0 || len(s.Body) < 8 {
		return 0
	}
	return binary.BigEndian.Uint64(s.Body)
}

// Plain is the kind without its flags.
func (k Kind) Plain() Kind { return k &^ (FlagLarge | FlagTimed) }

// pages allocates and loads the pages of a collection. Every change of a page also changes the collection's key, so the
// key's version covers all pages.
type pages struct {
	owner *Key
	// id is unique among all collections that the key has ever held. It is 0 if no pages may be allocated.
	id uint64
	// nextNumber is the lowest page number that has never been used.
	nextNumber uint32
	// freeNumbers holds up to freeNumbersMax numbers of removed pages, for reuse.
	freeNumbers []uint32
}

const (
	// freeNumbersMax limits the list of free page numbers. Numbers that do not fit are never reused.
	freeNumbersMax = 32
	pageNumberMax  = 1<<32 - 1
)

// canHavePages reports whether the key's name is short enough for pages, whose names are longer than the key's.
func (k *Key) canHavePages() bool { return keyname.CanHavePages(k.name) }

// missingPagesMax returns how many missing pages an iteration may request in one run. The limit grows with the number
// of loaded pages, because most iterations need only a few.
func (s *Space) missingPagesMax() int { return min(16+4*s.loadedPages, 4096) }

func newPages(owner *Key) *pages { return &pages{owner: owner, id: owner.space.newID() | 1} }

// key returns a page's key.
func (p *pages) key(number uint32) *Key {
	k := p.owner.space.Stored(keyname.Page(p.owner.name, p.id, number))
	k.owner = p.owner
	k.collectionID = p.id
	return k
}

// open loads and decodes a page. A missing page has not been fetched from the store yet, so the command will run again. A
// collection is torn if it refers to a page that is gone.
func (p *pages) open(number uint32) *node {
	k := p.key(number)
	wasMissing := k.isMissing
	k.prefetched = false
	// A page of another kind means that the collection has changed since its key was read.
	if k.Exists() && k.kind != KindPage {
		p.markTorn()
		return new(node)
	}
	n := open(k, KindPage, decodePage)
	if k.isMissing && !wasMissing {
		p.prefetch(number)
	}
	if !k.exists && !k.isMissing {
		p.markTorn()
	}
	if n.incomplete {
		// Decode the node again when the missing part has been loaded.
		k.value = nil
	}
	return n
}

// markTorn notes that the collection refers to a page that is gone; see Space.Torn.
func (p *pages) markTorn() {
	if space := p.owner.space; space.tornKey == nil {
		space.tornKey = p.owner
	}
}

// prefetch requests the pages with numbers near that of a missing page, because a program that iterates will need them
// next. The window grows with the number of pages already read, so that a full iteration needs few reruns of the
// program.
func (p *pages) prefetch(number uint32) {
	if number >= p.nextNumber {
		// The number was never allocated, so the collection is damaged.
		return
	}
	n := uint32(min(4*p.owner.space.loadedPages, 4096))
	if p.owner.space.expectsScatteredReads {
		n = 4 * max(p.consecutiveReads(number, -1), p.consecutiveReads(number, 1))
	}
	for neighbor := number - min(n, number); neighbor < number+min(n, p.nextNumber-number); neighbor++ {
		k := p.key(neighbor)
		if !k.isLoaded && !k.isMissing {
			k.prefetched = true
		}
		k.load()
	}
}

// consecutiveReads counts the consecutive pages that the program has read next to the given page, in the direction of
// step. It returns 0 for a short sequence, which may be a coincidence.
func (p *pages) consecutiveReads(number uint32, step int32) (n uint32) {
	const coincidenceMax, runMax = 3, 1024
	for ; n < runMax; n++ {
		number += uint32(step)
		if k := p.owner.space.keys[string(keyname.Page(p.owner.name, p.id, number))]; k == nil || !k.wasRead || k.prefetched {
			break
		}
	}
	if n <= coincidenceMax {
		return 0
	}
	return n
}

// ExpectScattered declares that programs have many commands that each need different pages of a collection. Pages are
// then prefetched only after sequential reads. Otherwise each page that is read would widen the prefetch, until the
// program loads whole collections.
func (s *Space) ExpectScattered() { s.expectsScatteredReads = true }

// add stores n in a new page, and returns the page number.
func (p *pages) add(n *node) uint32 {
	number, k := p.allocate()
	n.page = k
	k.touch()
	k.state = state{exists: true, kind: KindPage}
	k.value = n
	return number
}

// allocate allocates a page, and returns its number and its key.
func (p *pages) allocate() (number uint32, k *Key) {
	number = p.newNumber()
	k = p.key(number)
	k.isLoaded = true
	return number, k
}

// newNumber allocates an unused page number.
func (p *pages) newNumber() (number uint32) {
	if last := len(p.freeNumbers) - 1; last >= 0 {
		number = p.freeNumbers[last]
		p.freeNumbers = p.freeNumbers[:last]
		return number
	}
	p.nextNumber++
	return p.nextNumber - 1
}

// remove removes a page, which need not have been read.
func (p *pages) remove(number uint32) {
	p.key(number).remove()
	if len(p.freeNumbers) < freeNumbersMax {
		p.freeNumbers = append(p.freeNumbers, number)
	}
}

// encode returns the first part of the body of a collection's key. The state machine also reads the ID from it.
func (p *pages) encode() []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 256), p.id)
	b = binary.AppendUvarint(b, uint64(p.nextNumber))
	b = binary.AppendUvarint(b, uint64(len(p.freeNumbers)))
	for _, number := range p.freeNumbers {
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
	p.id = binary.BigEndian.Uint64(r.rest)
	r.rest = r.rest[8:]
	p.nextNumber = uint32(min(r.number(), pageNumberMax))
	for n := r.number(); n > 0 && !r.failed; n-- {
		p.freeNumbers = append(p.freeNumbers, uint32(min(r.number(), pageNumberMax)))
	}
	p.freeNumbers = slices.Clip(p.freeNumbers)
	return p
}

// largeValue is a collection that has pages. Only sorted sets, hashes with expiring fields and virtual etcds use the
// second tree.
type largeValue struct {
	pages         *pages
	first, second *tree
}

// newLarge returns an empty collection with pages, and records its ID in owner.
func newLarge(owner *Key) *largeValue {
	l := &largeValue{pages: newPages(owner)}
	owner.pagesID = l.pages.id
	l.first = newTree(l.pages)
	l.second = newTree(l.pages)
	return l
}

func (l *largeValue) encode() []byte {
	b := l.first.encode(l.pages.encode())
	if l.second.count > 0 {
		b = l.second.encode(b)
	}
	return b
}

func decodeLarge(owner *Key, body []byte) *largeValue {
	r := &reader{rest: body}
	l := decodeHead(owner, r)
	if len(r.rest) > 0 {
		l.second = decodeTree(l.pages, r)
	}
	return l
}

// decodeHead decodes the page numbers and the first tree of a collection, and leaves the rest in r.
func decodeHead(owner *Key, r *reader) *largeValue {
	l := &largeValue{pages: decodePages(owner, r)}
	l.first = decodeTree(l.pages, r)
	l.second = newTree(l.pages)
	return l
}

func (l *largeValue) size() int { return l.first.bytes + l.second.bytes }

// fields is the tree of a hash or set.
func (l *largeValue) fields() fieldTree { return fieldTree{l.first} }

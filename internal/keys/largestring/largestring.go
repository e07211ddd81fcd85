// Package largestring defines how strings are stored that are too large for one record.
//
// The record of the key has a [Head]. The bytes are in pages: records of their own, whose names are in package keyname.
// Page n has the bytes from n*PageBytes on, without zeros at its end. So a page with only zeros is not stored, and
// SETBIT far behind the end of a string costs one page.
//
//	head   ID of the pages 8 (big-endian) | bytes of the string uv | bytes of a page uv
//
// The state machine reads and writes large strings for plain operations, and package keyspace for Redis commands.
package largestring

import (
	"bytes"
	"encoding/binary"
	"iter"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
)

var (
	smallMax  = 256 << 10
	pageBytes = 8 << 10
)

// pageBytesMax is more than a page ever has. Only a damaged head could say more.
const pageBytesMax = 1 << 20

// SmallPages makes small strings have pages, until restore is called. It is for tests.
func SmallPages(small, page int) (restore func()) {
	smallBefore, pageBefore := smallMax, pageBytes
	smallMax, pageBytes = small, page
	return func() { smallMax, pageBytes = smallBefore, pageBefore }
}

// Has reports whether a string of that size is a large one when it is written.
func Has(size int) bool { return size > smallMax }

// Type is the type of a large string's record.
const Type = 0x40

// Head is the value of a large string's record.
type Head struct {
	ID        uint64 // of the pages; the key's other values have other IDs
	Bytes     int    // of the string
	PageBytes int
}

// New returns the head of a new string. Without pages, the string has only zeros.
func New(id uint64, size int) Head { return Head{ID: id, Bytes: size, PageBytes: pageBytes} }

// Encode returns the value of the key's record.
func (h Head) Encode() []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 16), h.ID)
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(h.Bytes)), uint64(h.PageBytes))
}

// Decode reads what Encode returned. If that is damaged, the string is empty.
func Decode(b []byte) Head {
	if len(b) < 8 {
		return New(0, 0)
	}
	id, b := binary.BigEndian.Uint64(b), b[8:]
	size, n := binary.Uvarint(b)
	page, m := binary.Uvarint(b[max(n, 0):])
	if n <= 0 || m <= 0 || size > limits.StringBytesMax || page == 0 || page > pageBytesMax {
		return New(id, 0)
	}
	return Head{ID: id, Bytes: int(size), PageBytes: int(page)}
}

// Pages is how many pages the string can have.
func (h Head) Pages() int { return (h.Bytes + h.PageBytes - 1) / h.PageBytes }

// PagePart is a part of a page: the bytes From (inclusive) to To (exclusive).
type PagePart struct {
	Page     uint32
	From, To int
}

// Spans returns the parts of pages that hold the bytes from (inclusive) to to (exclusive) of the string.
func (h Head) Spans(from, to int) iter.Seq[PagePart] {
	return func(yield func(PagePart) bool) {
		for from < to {
			page := from / h.PageBytes
			end := min(to, (page+1)*h.PageBytes)
			if !yield(PagePart{uint32(page), from - page*h.PageBytes, end - page*h.PageBytes}) {
				return
			}
			from = end
		}
	}
}

// Put copies a stored page to its place in the whole string.
func (h Head) Put(whole []byte, page uint32, stored []byte) {
	if at := int(page) * h.PageBytes; at < len(whole) {
		copy(whole[at:min(at+h.PageBytes, len(whole))], stored)
	}
}

// Overwrite returns a copy of a page in which by replaces the bytes from at on.
func Overwrite(page []byte, at int, by []byte) []byte {
	b := make([]byte, max(len(page), at+len(by)))
	copy(b, page)
	copy(b[at:], by)
	return Trim(b)
}

// Trim returns the part of a page that has to be stored: all but the zeros at its end.
func Trim(page []byte) []byte { return bytes.TrimRight(page, "\x00") }

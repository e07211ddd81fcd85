// Package largestring defines the storage format of strings that are too large for one record.
//
// The key's record holds a [Head]. The bytes are in pages, which are separate records named by package keyname. Page n
// holds the bytes starting at n*PageBytes, without trailing zeros. A page of only zeros is not stored, so a SETBIT far
// beyond the end of a string costs one page.
//
//	head   ID of the pages (8 bytes, big-endian) | string length (uvarint) | page size (uvarint)
//
// The format is used by the state machine for plain operations, and by package keyspace for Redis commands.
package largestring

import (
	"bytes"
	"encoding/binary"
	"iter"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

var (
	// unpagedBytesMax is the length of the longest string that is stored without pages.
	unpagedBytesMax = 256 << 10
	pageBytes       = 8 << 10
)

// pageBytesMax bounds the page size. A head with a larger one is damaged.
const pageBytesMax = 1 << 20

// SmallPages lowers the size threshold and the page size until the returned function is called. It is for tests.
func SmallPages(smallBytesMax, pageSize int) (restore func()) {
	oldUnpagedBytesMax, oldPageBytes := unpagedBytesMax, pageBytes
	unpagedBytesMax, pageBytes = smallBytesMax, pageSize
	return func() { unpagedBytesMax, pageBytes = oldUnpagedBytesMax, oldPageBytes }
}

// NeedsPages reports whether a string of the given size is written in pages.
func NeedsPages(size int) bool { return size > unpagedBytesMax }

// Type is the type byte with which the record of a large string is stored.
const Type = 0x40

// Head is the value of a large string's record.
type Head struct {
	// ID identifies the string's pages. It is unique among the values that the key has held.
	ID uint64
	// Bytes is the length of the string.
	Bytes     int
	PageBytes int
}

// New returns the head of a new string, which reads as zeros until its pages are written.
func New(id uint64, size int) Head { return Head{ID: id, Bytes: size, PageBytes: pageBytes} }

// Encode returns the value of the key's record.
func (h Head) Encode() []byte {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 16), h.ID)
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(h.Bytes)), uint64(h.PageBytes))
}

// Decode decodes what Encode returned. If b is damaged, it returns the head of an empty string.
func Decode(b []byte) Head {
	if len(b) < 8 {
		return New(0, 0)
	}
	id := binary.BigEndian.Uint64(b)
	b = b[8:]
	size, n := binary.Uvarint(b)
	pageSize, m := binary.Uvarint(b[max(n, 0):])
	if n <= 0 || m <= 0 || size > limits.StringBytesMax || pageSize == 0 || pageSize > pageBytesMax {
		return New(id, 0)
	}
	return Head{ID: id, Bytes: int(size), PageBytes: int(pageSize)}
}

// PageCount returns the number of pages, including those that are not stored.
func (h Head) PageCount() int { return (h.Bytes + h.PageBytes - 1) / h.PageBytes }

// PagePart is the byte range [From, To) of a page.
type PagePart struct {
	Page     uint32
	From, To int
}

// PageParts returns the parts of pages that hold the byte range [from, to) of the string.
func (h Head) PageParts(from, to int) iter.Seq[PagePart] {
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

// CopyPage copies a stored page to its place in dst, which is a buffer for the whole string.
func (h Head) CopyPage(dst []byte, page uint32, stored []byte) {
	if offset := int(page) * h.PageBytes; offset < len(dst) {
		copy(dst[offset:min(offset+h.PageBytes, len(dst))], stored)
	}
}

// Overwrite returns a trimmed copy of page, with new bytes written at the given offset.
func Overwrite(page []byte, offset int, data []byte) []byte {
	b := make([]byte, max(len(page), offset+len(data)))
	copy(b, page)
	copy(b[offset:], data)
	return Trim(b)
}

// Trim returns the part of a page that has to be stored: all but the zeros at its end.
func Trim(page []byte) []byte { return bytes.TrimRight(page, "\x00") }

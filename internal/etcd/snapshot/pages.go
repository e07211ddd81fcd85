package snapshot

import (
	"encoding/binary"
	"fmt"
	"io"
)

// pages reads the B+trees of a bbolt file. We do not use bbolt for this, because a damaged page can make it panic,
// fault, or loop until memory is exhausted. Numbers are in native byte order, and sizes below are in bytes.
//
//	page            ID 8, kind 2, number of elements 2, overflow pages 4, elements
//	branch element  offset 4, size of the key 4, child page 8
//	leaf element    flags 4, offset 4, size of the key 4, size of the value 4; the offset counts from the element
//	bucket          root page 8, sequence 8; if the root is 0, a leaf page follows
type pages struct {
	file io.ReaderAt
	// pageBytes is the page size in bytes, and pageCount is the number of pages in use.
	pageBytes, pageCount uint64
}

const (
	// headerBytes is the size of both a page header and a bucket header.
	headerBytes  = 16
	elementBytes = 16
	branchPage   = 1
	leafPage     = 2
	// depthMax limits the depth of a tree.
	depthMax = 64
)

var nativeEndian = binary.NativeEndian

func damageError(format string, args ...any) error {
	return fmt.Errorf("the file is damaged: "+format, args...)
}

// visitor is called for the entries of a bucket in order. It may keep its arguments.
type visitor func(key, value []byte) error

// bucket visits the entries of a bucket, given its value in the root tree. A nil value is an empty bucket.
func (p pages) bucket(value []byte, visit visitor) error {
	switch {
	case value == nil:
		return nil
	case len(value) < headerBytes:
		return damageError("a bucket has no header")
	case nativeEndian.Uint64(value) == 0:
		return p.newWalk(visit).elements(0 /* id */, value[headerBytes:], 0 /* depth */)
	}
	return p.newWalk(visit).page(nativeEndian.Uint64(value), 0 /* depth */)
}

// walk is one pass through a tree.
type walk struct {
	pages
	visit visitor
	seen  map[uint64]bool
	// lastKey is the most recently visited key.
	lastKey []byte
}

func (p pages) newWalk(visit visitor) *walk {
	return &walk{pages: p, visit: visit, seen: make(map[uint64]bool)}
}

func (w *walk) page(id uint64, depth int) error {
	if id >= w.pageCount || w.seen[id] || depth > depthMax {
		return damageError("a link to page %d is wrong", id)
	}
	w.seen[id] = true
	page := make([]byte, w.pageBytes)
	if _, err := w.file.ReadAt(page, int64(id*w.pageBytes)); err != nil {
		return err
	}
	overflowPages := uint64(nativeEndian.Uint32(page[12:]))
	if nativeEndian.Uint64(page) != id || overflowPages >= w.pageCount-id {
		return damageError("page %d has a wrong header", id)
	}
	page = append(page, make([]byte, overflowPages*w.pageBytes)...)
	if _, err := w.file.ReadAt(page[w.pageBytes:], int64((id+1)*w.pageBytes)); err != nil {
		return err
	}
	return w.elements(id, page, depth)
}

func (w *walk) elements(id uint64, page []byte, depth int) error {
	if len(page) < headerBytes {
		return damageError("a bucket has no page")
	}
	kind, count := nativeEndian.Uint16(page[8:]), int(nativeEndian.Uint16(page[10:]))
	isUnknownKind := kind != branchPage && kind != leafPage
	if isUnknownKind || headerBytes+count*elementBytes > len(page) {
		return damageError("page %d has a wrong header", id)
	}
	for i := range count {
		var err error
		if element := page[headerBytes+i*elementBytes:]; kind == branchPage {
			err = w.page(nativeEndian.Uint64(element[8:]), depth+1)
		} else {
			err = w.entry(id, element)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (w *walk) entry(id uint64, element []byte) error {
	keyStart := uint64(nativeEndian.Uint32(element[4:]))
	valueStart := keyStart + uint64(nativeEndian.Uint32(element[8:]))
	end := valueStart + uint64(nativeEndian.Uint32(element[12:]))
	if end > uint64(len(element)) || string(element[keyStart:valueStart]) <= string(w.lastKey) {
		return damageError("page %d has a wrong entry", id)
	}
	w.lastKey = element[keyStart:valueStart]
	return w.visit(element[keyStart:valueStart:valueStart], element[valueStart:end:end])
}

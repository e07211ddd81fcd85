package pebblefiles

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// badBlocksMax is how many damaged blocks of a file are located one by one. All further damaged blocks are
// covered by a single span.
const badBlocksMax = 256

// locator reads a file to find out which keys are unreadable. Pebble only reports the bounds of the table,
// which may cover all replicas of the node.
type locator struct {
	vfs.File
	reader *sstable.Reader
	damage Damage
	// lastReadOffset is the position of the block that was read last, or -1.
	lastReadOffset int64
	// err is the first failure that does not prove damage.
	err error
}

// ReadAt verifies each block's checksum before Pebble does, because Pebble would spend a
// tenth of a second searching a bad block for a flipped bit. Once the reader is open, each
// read is one block with its trailer.
func (l *locator) ReadAt(p []byte, offset int64) (int, error) {
	l.lastReadOffset = offset
	n, err := l.File.ReadAt(p, offset)
	if err == nil && l.reader != nil && l.reader.BlockReader().ChecksumType() == block.ChecksumTypeCRC32c && !hasRightCRC(p) {
		err = damageError{fmt.Errorf("block at offset %d: checksum mismatch", offset)}
	}
	return n, err
}

func hasRightCRC(withTrailer []byte) bool {
	end := len(withTrailer) - block.TrailerLen
	sum := block.Checksummer{Type: block.ChecksumTypeCRC32c}
	return end >= 0 && sum.Checksum(withTrailer[:end], withTrailer[end]) == binary.LittleEndian.Uint32(withTrailer[end+1:])
}

// Locate finds the unreadable parts of a file. It reads the file's live tables from the disk.
func (f *Files) Locate(file uint64) (Damage, error) {
	if blobFile, isBlob := f.liveBlob(file); isBlob {
		return f.locateInBlob(blobFile)
	}
	tables := f.TablesIn(file)
	if len(tables) == 0 {
		return Damage{}, nil // An old view has read a file that was replaced since.
	}
	l := &locator{lastReadOffset: -1}
	reader, err := f.openTable(f.TablePath(file), func(file vfs.File) vfs.File {
		l.File = filecheck.Uncached(file, func(int) error { return f.life.ClosedErr() })
		return l
	})
	if err == nil {
		defer reader.Close()
		l.reader = reader
		err = readRangeDeletions(reader)
	}
	isFileUnusable := l.noteError(err)
	for _, t := range tables {
		if isFileUnusable || l.noteError(readIndexEnds(reader, t)) {
			l.damage.Spans = l.damage.Spans.With(Bounds(t))
		} else {
			l.scan(Bounds(t))
		}
	}
	if !isFileUnusable {
		l.checkFilter()
		if l.noteError(readValueList(reader, func(*colblk.ReferenceLivenessBlockDecoder) {})) {
			l.damage.InFilter = true
		}
		l.damage.Spans = f.withDeletions(l.damage.Spans)
	}
	return l.damage, cmp.Or(f.life.ClosedErr(), l.err)
}

// withDeletions adds the range deletions that begin or end in damaged spans. An iterator that meets one
// jumps to the other end of the deletion, even if that is outside the iterator's bounds.
func (f *Files) withDeletions(damaged span.Set) span.Set {
	for {
		widened := damaged
		for _, s := range damaged {
			for _, t := range f.TablesOver(s) {
				_ = f.ReadTable(t, func(reader Reader) error { // If this table is damaged too, that is located separately.
					return reader.EachRangeDeletion(func(deleted span.Span) {
						deleted = deleted.Within(Bounds(t))
						if s.Contains(deleted.Lo) || s.Contains(deleted.Hi) {
							widened = widened.With(deleted)
						}
					})
				})
			}
		}
		if slices.EqualFunc(widened, damaged, span.Span.Equal) {
			return damaged
		}
		damaged = widened
	}
}

// noteError records the result of a read, and reports whether the read has failed.
func (l *locator) noteError(err error) bool {
	if IsDamage(err) {
		l.damage.Cause = cmp.Or(l.damage.Cause, err)
		l.damage.Offsets = append(l.damage.Offsets, l.lastReadOffset)
	} else {
		l.err = cmp.Or(l.err, err)
	}
	return err != nil
}

// scan finds the unreadable spans of one table. Like Pebble's iterators, it looks one key beyond both ends.
func (l *locator) scan(table span.Span) {
	add := func(lo, hi []byte) { l.damage.Spans = l.damage.Spans.With(span.Of(lo, hi).Within(table)) }
	if l.noteError(iterate(l.reader, nil, nil, func(it sstable.Iterator) { it.SeekLT(table.Lo, 0) })) {
		add(table.Lo, span.KeyAfter(table.Lo))
	}
	for start := table.Lo; span.Less(start, table.Hi) && l.err == nil; {
		lastReadable, err := readKeys(l.reader, start, table.Hi)
		if !l.noteError(err) {
			return
		}
		lo := span.Higher(lastReadable, start)
		nextReadable := l.keyAfterDamage(lo, table.Hi)
		add(lo, span.KeyAfter(nextReadable))
		start = span.Higher(nextReadable, span.KeyAfter(lo))
	}
}

// keyAfterDamage returns a readable key after the block that has just failed. If there is none, it returns
// the upper bound, end.
func (l *locator) keyAfterDamage(start, end []byte) []byte {
	nextKey := end
	for len(l.damage.Offsets) <= badBlocksMax {
		separator := l.separatorOf(l.lastReadOffset)
		if separator == nil {
			break
		}
		err := iterate(l.reader, nil, nil, func(it sstable.Iterator) {
			if kv := it.SeekGE(span.KeyAfter(separator), 0); kv != nil {
				nextKey = bytes.Clone(kv.K.UserKey)
			}
		})
		if !l.noteError(err) {
			return nextKey
		}
	}
	// The index cannot tell where the damage ends, so scan backward until a read fails.
	l.noteError(iterate(l.reader, start, nil, func(it sstable.Iterator) {
		for kv := it.SeekLT(end, 0); kv != nil; kv = it.Prev() {
			nextKey = bytes.Clone(kv.K.UserKey)
		}
	}))
	return nextKey
}

// separatorOf returns the index's upper bound for the keys of the block at an offset, or nil if that is not known.
func (l *locator) separatorOf(offset int64) (separator []byte) {
	err := Reader{l.reader}.EachDataBlock(func(blockSeparator []byte, blockOffset int64) {
		if blockOffset == offset {
			separator = bytes.Clone(blockSeparator)
		}
	})
	if err != nil {
		return nil
	}
	return separator
}

// checkFilter records whether the Bloom filter is damaged. It looks up a key, because a lookup reads the
// filter first.
func (l *locator) checkFilter() {
	absentKey := []byte{0xff}
	err := iterate(l.reader, nil, nil, func(it sstable.Iterator) { it.SeekPrefixGE(absentKey, absentKey, 0) })
	l.damage.InFilter = !slices.Contains(l.damage.Offsets, l.lastReadOffset) && l.noteError(err)
}

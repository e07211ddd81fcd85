package statestore

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/block/blockkind"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// badBlocksMax is how many damaged blocks of a file are located one by one. All further damaged blocks are
// covered by a single span.
const badBlocksMax = 256

// fileDamage describes the unreadable parts of a file.
type fileDamage struct {
	// spans include the readable key on each side of a damaged block. An iterator reads one key beyond its bounds,
	// and an excise does too.
	spans span.Set
	// inFilter is true if the Bloom filter or the list of separated values is damaged, which loses no record.
	inFilter bool
	// inBlob is true for a blob file. Its spans do not include the readable key on each side.
	inBlob bool
	// offsets are the positions of damaged blocks in the file.
	offsets []int64
	// cause is the first failure.
	cause error
}

func (d fileDamage) exists() bool { return len(d.spans) > 0 || d.inFilter }

// locator reads a file to find out which keys are unreadable. Pebble only reports the bounds of the table,
// which may cover all replicas of the node.
type locator struct {
	vfs.File
	reader *sstable.Reader
	damage fileDamage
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

// locate finds the unreadable parts of a file. It reads the file's live tables from the disk.
func (e *pebbleEngine) locate(file uint64) (fileDamage, error) {
	if f, isBlob := e.liveBlob(file); isBlob {
		return e.locateInBlob(f)
	}
	tables := e.tablesIn(file)
	if len(tables) == 0 {
		return fileDamage{}, nil // An old view has read a file that was replaced since.
	}
	l := &locator{lastReadOffset: -1}
	reader, err := e.openTable(e.tablePath(file), func(f vfs.File) vfs.File {
		l.File = filecheck.Uncached(f, func(int) error { return e.closedErr() })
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
			l.damage.spans = l.damage.spans.With(boundsOf(t))
		} else {
			l.scan(boundsOf(t))
		}
	}
	if !isFileUnusable {
		l.checkFilter()
		if l.noteError(readValueList(reader, func(*colblk.ReferenceLivenessBlockDecoder) {})) {
			l.damage.inFilter = true
		}
		l.damage.spans = e.withDeletions(l.damage.spans)
	}
	return l.damage, cmp.Or(e.closedErr(), l.err)
}

// withDeletions adds the range deletions that begin or end in damaged spans. An iterator that meets one
// jumps to the other end of the deletion, even if that is outside the iterator's bounds.
func (e *pebbleEngine) withDeletions(damaged span.Set) span.Set {
	for {
		widened := damaged
		for _, s := range damaged {
			for _, t := range e.tablesOver(s) {
				_ = e.readTable(t, func(reader *sstable.Reader) error { // If this table is damaged too, that is located separately.
					return eachRangeDeletion(reader, func(deleted span.Span) {
						deleted = deleted.Within(boundsOf(t))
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
		l.damage.cause = cmp.Or(l.damage.cause, err)
		l.damage.offsets = append(l.damage.offsets, l.lastReadOffset)
	} else {
		l.err = cmp.Or(l.err, err)
	}
	return err != nil
}

// scan finds the unreadable spans of one table. Like Pebble's iterators, it looks one key beyond both ends.
func (l *locator) scan(table span.Span) {
	add := func(lo, hi []byte) { l.damage.spans = l.damage.spans.With(span.Of(lo, hi).Within(table)) }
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
	for len(l.damage.offsets) <= badBlocksMax {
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
	err := eachDataBlock(l.reader, func(blockSeparator []byte, blockOffset int64) {
		if blockOffset == offset {
			separator = bytes.Clone(blockSeparator)
		}
	})
	if err != nil {
		return nil
	}
	return separator
}

// eachDataBlock reads the index of a file, and calls visit with each data block's offset and the upper bound of its
// keys. The bound is inclusive, and valid only during the call.
func eachDataBlock(reader *sstable.Reader, visit func(separator []byte, offset int64)) error {
	layout, err := reader.Layout()
	if err != nil {
		return err
	}
	if !layout.Format.BlockColumnar() {
		return fmt.Errorf("cannot read the index of a table with the format %s", layout.Format)
	}
	for _, h := range layout.Index {
		content, err := readBlock(reader, h)
		if err != nil {
			return err
		}
		var index colblk.IndexIter
		err = index.Init(reader.Comparer, content.BlockData(), sstable.NoTransforms)
		for ok := err == nil && index.First(); ok; ok = index.Next() {
			if data, err := index.BlockHandleWithProperties(); err == nil {
				visit(index.Separator(), int64(data.Offset))
			}
		}
		content.Release()
	}
	return nil
}

// checkFilter records whether the Bloom filter is damaged. It looks up a key, because a lookup reads the
// filter first.
func (l *locator) checkFilter() {
	absentKey := []byte{0xff}
	err := iterate(l.reader, nil, nil, func(it sstable.Iterator) { it.SeekPrefixGE(absentKey, absentKey, 0) })
	l.damage.inFilter = !slices.Contains(l.damage.offsets, l.lastReadOffset) && l.noteError(err)
}

// readBlock reads and checks one block. The result must be released.
func readBlock(reader *sstable.Reader, h block.Handle) (block.BufferHandle, error) {
	return reader.BlockReader().Read(context.Background(), block.NoReadEnv, nil, h, blockkind.Metadata,
		func(*block.Metadata, []byte) error { return nil })
}

// readIndexEnds reads the index at both ends of a table. Pebble needs that to cut any part out of the table.
func readIndexEnds(reader *sstable.Reader, t pebble.SSTableInfo) error {
	_, err := reader.EstimateDiskUsage(t.Smallest.UserKey, t.Largest.UserKey, sstable.NoReadEnv)
	return err
}

// readRangeDeletions reads the block of range deletions, which every use of a file needs.
func readRangeDeletions(reader *sstable.Reader) error {
	return eachRangeDeletion(reader, func(span.Span) {})
}

func eachRangeDeletion(reader *sstable.Reader, visit func(span.Span)) error {
	iter, err := reader.NewRawRangeDelIter(context.Background(), sstable.NoFragmentTransforms, sstable.NoReadEnv)
	if iter == nil {
		return err
	}
	defer iter.Close()
	deleted, err := iter.First()
	for ; deleted != nil; deleted, err = iter.Next() {
		visit(span.Of(bytes.Clone(deleted.Start), bytes.Clone(deleted.End)))
	}
	return err
}

// readKeys reads the keys in [start, end) of a file, and the one after them. It returns the last key in the range that
// it could read, or nil.
func readKeys(reader *sstable.Reader, start, end []byte) (lastKey []byte, err error) {
	err = iterate(reader, nil, nil, func(it sstable.Iterator) {
		for kv := it.SeekGE(start, 0); kv != nil && span.Less(kv.K.UserKey, end); kv = it.Next() {
			lastKey = append(lastKey[:0], kv.K.UserKey...)
		}
	})
	return lastKey, err
}

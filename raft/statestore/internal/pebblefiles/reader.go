package pebblefiles

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/block/blockkind"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// Reader reads a table file without the block cache. It sees the whole file, including the parts that were cut out of
// its tables.
type Reader struct{ *sstable.Reader }

// openTable opens a file for reads that bypass the block cache. Its reads go through the
// file that wrapFile returns.
func (f *Files) openTable(path string, wrapFile func(vfs.File) vfs.File) (*sstable.Reader, error) {
	file, err := tableFS{FS: f.fs, files: f, readsKnownDamage: true}.Open(path)
	if err != nil {
		return nil, err
	}
	return f.newTableReader(wrapFile(file))
}

// newTableReader opens a reader on file. On failure it closes the file.
func (f *Files) newTableReader(file vfs.File) (*sstable.Reader, error) {
	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	reader, err := sstable.NewReader(context.Background(), readable, f.options.MakeReaderOptions())
	if err != nil {
		return nil, errors.Join(err, readable.Close())
	}
	return reader, nil
}

// ReadTable calls visit with a reader for the file of a table. It bypasses the block cache, and known
// damage fails at once.
func (f *Files) ReadTable(t pebble.SSTableInfo, visit func(Reader) error) error {
	file, err := f.guarded.Open(f.TablePath(FileNumber(t)))
	if err != nil {
		return err
	}
	reader, err := f.newTableReader(file)
	if err != nil {
		return err
	}
	return errors.Join(visit(Reader{reader}), reader.Close())
}

// iterate calls visit with an iterator over [lo, hi) of a file, and returns the error of its last move.
func iterate(reader *sstable.Reader, lo, hi []byte, visit func(sstable.Iterator)) error {
	iter, err := reader.NewIter(sstable.NoTransforms, lo, hi, handlesOnlyContext())
	if err != nil {
		return err
	}
	visit(iter)
	err = iter.Error()
	_ = iter.Close() // It would repeat the error.
	return err
}

// Record describes one version of a key in a table file.
type Record struct {
	// Key is valid only during the call that receives the record.
	Key []byte
	// ValueBytes is the size of the value, even if that is in a blob file.
	ValueBytes int
	IsDeletion bool
}

// EachRecord calls visit with the records of a span, until it returns false or a block is unreadable.
func (r Reader) EachRecord(s span.Span, visit func(Record) bool) error {
	return iterate(r.Reader, nil, s.Hi, func(it sstable.Iterator) {
		for kv := it.SeekGE(s.Lo, 0); kv != nil; kv = it.Next() {
			if !visit(Record{Key: kv.K.UserKey, ValueBytes: kv.V.Len(), IsDeletion: kv.Kind() == pebble.InternalKeyKindDelete}) {
				return
			}
		}
	})
}

// LookUpFunc returns the size of the value of a key, and whether a file has a record of that key.
type LookUpFunc func(key []byte) (valueBytes int, found bool)

// WithLookUp calls use with a function that looks up keys. After a failed read, that function finds nothing.
func (r Reader) WithLookUp(use func(LookUpFunc)) error {
	return iterate(r.Reader, nil, nil, func(it sstable.Iterator) {
		use(func(key []byte) (int, bool) {
			if it.Error() != nil {
				return 0, false
			}
			kv := it.SeekGE(key, 0)
			if kv == nil || !bytes.Equal(kv.K.UserKey, key) {
				return 0, false
			}
			return kv.V.Len(), true
		})
	})
}

// BytesIn returns the size of the blocks that have keys of a span.
func (r Reader) BytesIn(s span.Span) (uint64, error) {
	return r.EstimateDiskUsage(s.Lo, s.Hi, sstable.NoReadEnv)
}

// EachDataBlock reads the index of a file, and calls visit with each data block's offset and the upper bound of its
// keys. The bound is inclusive, and valid only during the call.
func (r Reader) EachDataBlock(visit func(separator []byte, offset int64)) error {
	layout, err := r.Layout()
	if err != nil {
		return err
	}
	if !layout.Format.BlockColumnar() {
		return fmt.Errorf("cannot read the index of a table with the format %s", layout.Format)
	}
	for _, h := range layout.Index {
		content, err := readBlock(r.Reader, h)
		if err != nil {
			return err
		}
		var index colblk.IndexIter
		err = index.Init(r.Comparer, content.BlockData(), sstable.NoTransforms)
		for ok := err == nil && index.First(); ok; ok = index.Next() {
			if data, err := index.BlockHandleWithProperties(); err == nil {
				visit(index.Separator(), int64(data.Offset))
			}
		}
		content.Release()
	}
	return nil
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
	return Reader{reader}.EachRangeDeletion(func(span.Span) {})
}

// EachRangeDeletion calls visit with the spans that the file deletes.
func (r Reader) EachRangeDeletion(visit func(span.Span)) error {
	iter, err := r.NewRawRangeDelIter(context.Background(), sstable.NoFragmentTransforms, sstable.NoReadEnv)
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

// NewestValue returns the newest value of a key on the disk, or nil if it cannot be read. Unlike an
// iterator, it does not need to read the older versions of the record. It ignores range deletions,
// so it is only for keys that none covers, such as those of applied records.
func (f *Files) NewestValue(key []byte) (record []byte) {
	_ = f.WithTables(span.Of(key, span.KeyAfter(key)), func(tables []pebble.SSTableInfo) (err error) {
		for i := 0; i < len(tables) && record == nil && err == nil; i++ {
			err = f.ReadTable(tables[i], func(reader Reader) error {
				return iterate(reader.Reader, nil, nil, func(it sstable.Iterator) {
					if kv := it.SeekGE(key, 0); kv != nil && bytes.Equal(kv.K.UserKey, key) {
						value, _, _ := kv.Value(nil) // A separated record counts as unreadable.
						record = append([]byte{}, value...)
					}
				})
			})
		}
		return err
	})
	return record
}

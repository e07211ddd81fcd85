package pebblefiles

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// This file reads Pebble's blob files, which hold large values, directly and with checksums, to find and locate corruption.
// A blob file has blocks of values, an index block and a footer. The footer begins with the checksum of its other bytes.
const (
	blobFooterBytes        = 38
	blobFooterNumberOffset = 22
	blobIndexHeaderBytes   = 4
	blobIndexOffsetsColumn = 1
)

// checkedBlob is a blob file whose reads return the right bytes or an error for which IsDamage is true. Each read must
// be the footer, or one block with its trailer.
type checkedBlob struct {
	vfs.File
	number       uint64
	footerOffset int64
}

func openCheckedBlob(fs vfs.FS, path string, options ...vfs.OpenOption) (*checkedBlob, error) {
	f, err := fs.Open(path, options...)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.EIO) {
		return nil, damageError{err}
	}
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && info.Size() < blobFooterBytes {
		err = damageError{errors.New("the file is too short")}
	}
	if err != nil {
		_ = f.Close()
		return nil, err
	}
	number, _ := blobNumber(fs, path)
	return &checkedBlob{File: f, number: number, footerOffset: info.Size() - blobFooterBytes}, nil
}

func (f *checkedBlob) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	switch {
	case err != nil:
	case offset == f.footerOffset && len(p) == blobFooterBytes:
		err = f.checkFooter(p)
	case !hasRightCRC(p):
		err = errors.New("checksum mismatch")
	}
	if err != nil {
		return n, damageError{fmt.Errorf("block at offset %d: %w", offset, err)}
	}
	return n, nil
}

func (f *checkedBlob) checkFooter(footer []byte) error {
	checksummer, last := block.Checksummer{Type: block.ChecksumTypeCRC32c}, len(footer)-1
	if checksummer.Checksum(footer[4:last], footer[last]) != binary.LittleEndian.Uint32(footer) {
		return errors.New("checksum mismatch in the footer")
	}
	if number := binary.LittleEndian.Uint64(footer[blobFooterNumberOffset:]); number != f.number {
		return fmt.Errorf("the file has the content of number %d", number)
	}
	return nil
}

// BlobReader reads a blob file without the block cache. It does not report damage.
type BlobReader struct {
	file    *blob.FileReader
	fetcher blob.ValueFetcher
	footer  block.Handle
}

// OpenBlob opens a blob file. Its reads go through the file that the function wrap returns.
func (f *Files) OpenBlob(number uint64, wrap func(vfs.File) vfs.File) (*BlobReader, error) {
	blobFile, err := openCheckedBlob(f.fs, f.BlobPath(number))
	if err != nil {
		return nil, err
	}
	r := &BlobReader{footer: block.Handle{Offset: uint64(blobFile.footerOffset), Length: blobFooterBytes}}
	readable, err := sstable.NewSimpleReadable(wrap(blobFile))
	if err == nil {
		r.file, err = blob.NewFileReader(context.Background(), readable, blob.FileReaderOptions{})
	}
	if err != nil {
		_ = blobFile.Close()
		return nil, err
	}
	provider := newSoleBlob(r.file, pebble.BlobFileInfo{}.BlobFileID, pebble.BlobFileInfo{}.DiskFileNum)
	r.fetcher.Init(provider, provider, block.NoReadEnv)
	return r, nil
}

// Close closes the file.
func (r *BlobReader) Close() {
	_ = r.fetcher.Close() // Nothing was written.
	_ = r.file.Close()
}

// checkBlock reads one block of values. The id is the one that tables use for the block.
func (r *BlobReader) checkBlock(id blob.BlockID) error {
	_, _, err := r.fetcher.Fetch(context.Background(), 0, id, 0)
	return err
}

// BlobLayout has the positions of the parts of a blob file.
type BlobLayout struct {
	// Values lists all blocks of values, including those to which no table refers any more.
	Values        []block.Handle
	Index, Footer block.Handle
}

// Layout reads the index of the file.
func (r *BlobReader) Layout() (BlobLayout, error) {
	content, err := r.file.ReadIndexBlock(context.Background(), block.NoReadEnv, nil)
	if err != nil {
		return BlobLayout{}, err
	}
	defer content.Release()
	var index colblk.BlockDecoder
	index.Init(content.BlockData(), blobIndexHeaderBytes)
	offsets := colblk.DecodeColumn(&index, blobIndexOffsetsColumn, index.Rows()+1, colblk.DataTypeUint, colblk.DecodeUnsafeUints)
	handles := make([]block.Handle, index.Rows())
	for i := range handles {
		handles[i] = block.Handle{Offset: offsets.At(i), Length: offsets.At(i+1) - offsets.At(i) - block.TrailerLen}
	}
	return BlobLayout{Values: handles, Index: r.file.IndexHandle(), Footer: r.footer}, nil
}

// CheckAll reads the whole file.
func (r *BlobReader) CheckAll() error {
	layout, err := r.Layout()
	for _, h := range layout.Values {
		content, err := r.file.ReadValueBlock(context.Background(), block.NoReadEnv, nil, h)
		if err != nil {
			return err
		}
		content.Release()
	}
	return err
}

// eachSeparated reads a span of a table, and calls visit for each record whose value is in a blob
// file. In the handle, BlobFileID is the position of that file among the table's
// references. followsVisited is true if the preceding record was visited too.
func (f *Files) eachSeparated(t pebble.SSTableInfo, s span.Span, visit func(key []byte, value blob.Handle, followsVisited bool)) error {
	s = s.Within(Bounds(t))
	if s.IsEmpty() {
		return nil
	}
	return f.ReadTable(t, func(reader Reader) error {
		return iterate(reader.Reader, s.Lo, s.Hi, func(it sstable.Iterator) {
			followsVisited := false
			for kv := it.SeekGE(s.Lo, 0); kv != nil; kv = it.Next() {
				if kv.V.IsBlobValueHandle() {
					v := kv.V.LazyValue()
					suffix := blob.DecodeHandleSuffix(v.ValueOrHandle)
					visit(kv.K.UserKey, blob.Handle{BlobFileID: v.Fetcher.BlobFileID - 1, ValueLen: uint32(v.Len()), BlockID: suffix.BlockID}, followsVisited)
				}
				followsVisited = kv.V.IsBlobValueHandle()
			}
		})
	})
}

// The following types implement interfaces of Pebble whose methods have internal types. Those types cannot be named
// here, so the constructors infer them from their arguments.

// soleBlob gives a blob.ValueFetcher the same file for each ID.
type soleBlob[ID, Number ~uint64] struct{ file *blob.FileReader }

func newSoleBlob[ID, Number ~uint64](file *blob.FileReader, _ ID, _ Number) soleBlob[ID, Number] {
	return soleBlob[ID, Number]{file}
}

// Lookup implements blob.FileMapping.
func (soleBlob[ID, Number]) Lookup(ID) (Number, bool) { return 0, true }

// GetValueReader implements blob.ReaderProvider.
func (s soleBlob[ID, Number]) GetValueReader(context.Context, Number) (blob.ValueReader, func(), error) {
	return s.file, func() {}, nil
}

// positionReferences gives each blob file an ID: its position among the references of a table, plus one. Zero means no file.
type positionReferences[ID ~uint64] struct{}

func newPositionReferences[ID ~uint64](ID) positionReferences[ID] { return positionReferences[ID]{} }

// BlobFileIDByID implements sstable.BlobReferences.
func (positionReferences[ID]) BlobFileIDByID(position blob.ReferenceID) ID { return ID(position) + 1 }

// IDByBlobFileID implements sstable.BlobReferences.
func (positionReferences[ID]) IDByBlobFileID(id ID) (blob.ReferenceID, bool) {
	return blob.ReferenceID(id - 1), true
}

// handlesOnlyContext returns the blob context for a table iterator that does not read separated
// values.
func handlesOnlyContext() sstable.TableBlobContext {
	return sstable.TableBlobContext{References: newPositionReferences(blob.Handle{}.BlobFileID)}
}

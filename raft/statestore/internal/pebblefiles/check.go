package pebblefiles

import (
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
)

// CheckTable reads all blocks that a table needs from the disk.
func (f *Files) CheckTable(t pebble.SSTableInfo, meter filecheck.Meter) error {
	reader, err := f.openTable(f.TablePath(FileNumber(t)), func(file vfs.File) vfs.File { return filecheck.Uncached(file, meter) })
	if err != nil {
		return err
	}
	defer reader.Close()
	if t.Virtual { // The rest of the file may have damage that no live table covers any more.
		if _, err := readKeys(reader, t.Smallest.UserKey, End(t)); err != nil {
			return err
		}
		return checkSharedBlocks(reader)
	}
	return reader.ValidateBlockChecksums()
}

// checkSharedBlocks reads the blocks that all tables in a file use, and that a scan of their keys does not touch.
func checkSharedBlocks(reader *sstable.Reader) error {
	layout, err := reader.Layout()
	if IsDamage(err) {
		return nil // An index block is damaged. The scan has shown that this table does not need it.
	}
	if err != nil {
		return err
	}
	handles := []block.Handle{layout.RangeDel, layout.Properties, layout.BlobReferenceIndex}
	for _, filter := range layout.Filter {
		handles = append(handles, filter.Handle)
	}
	for _, h := range handles {
		if h.Length == 0 {
			continue
		}
		content, err := readBlock(reader, h)
		if err != nil {
			return err
		}
		content.Release()
	}
	return nil
}

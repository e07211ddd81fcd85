package statestore

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// installFileBytes is the size at which an incoming snapshot continues in a new
// file.
const installFileBytes = 32 << 20

// installWriteBytes is the size of a write to such a file. Pebble's own writer
// makes up to two system calls for each block, and those writes do not end at page boundaries.
const installWriteBytes = 256 << 10

// spaceCheckBytes is how much a repair writes between two checks of the free disk space.
const spaceCheckBytes = 1 << 20

// staging is the directory for incoming snapshots and bulk data, in which files are written before Pebble ingests them.
type staging struct {
	fs      vfs.FS
	dir     string
	db      *pebble.DB
	options *pebble.Options
	life    *lifetime
	// lastNumber is the last number that was used in the name of a file.
	lastNumber atomic.Uint64
}

// clearStaging removes incoming snapshots that a crash has left.
func clearStaging(fs vfs.FS, dir string) error {
	if err := fs.RemoveAll(dir); err != nil {
		return fmt.Errorf("remove %s: %w", dir, err)
	}
	return disk.MakeDir(fs, dir)
}

// stagedFiles writes records to sorted tables outside of the store. A file is
// synced when it is complete.
type stagedFiles struct {
	staging *staging
	// name is the prefix of the file names.
	name  string
	files []string
	// writer writes the last file. It is nil once that file is complete.
	writer *sstable.Writer
	// lastFileBytes is the total size of the keys and values in the last file.
	lastFileBytes int
	// closedBytes is the size of the complete files.
	closedBytes int64
	// buffer is reused for all files.
	buffer *bufio.Writer

	// checksSpace is true for a repair, which gives up before it fills the disk.
	checksSpace bool
	// expectedBytes is a low estimate of the final size, or 0.
	expectedBytes uint64
	// addedBytes is the size of all records so far. The disk space is checked again when it exceeds checkedBytes.
	addedBytes, checkedBytes uint64
}

func (s *staging) newFiles() *stagedFiles {
	name := s.fs.PathJoin(s.dir, fmt.Sprintf("%d", s.lastNumber.Add(1)))
	return &stagedFiles{staging: s, name: name, buffer: bufio.NewWriterSize(nil, installWriteBytes)}
}

// checkSpace returns ErrNoRoom if a repair would use the disk's reserve, because the node
// would then refuse new data for all groups. A small repair may use half of the reserve.
func (f *stagedFiles) checkSpace(recordBytes int) error {
	f.addedBytes += uint64(recordBytes)
	if !f.checksSpace || f.addedBytes <= f.checkedBytes {
		return nil
	}
	f.checkedBytes = f.addedBytes + spaceCheckBytes
	usage, err := f.staging.fs.GetDiskUsage(f.staging.dir)
	if err != nil {
		return nil // Not every file system reports its usage.
	}
	finalBytes, reserveBytes := max(f.checkedBytes, f.expectedBytes), disk.ReserveBytes(usage.TotalBytes)
	if finalBytes <= reserveBytes/4 {
		reserveBytes /= 2
	}
	if neededBytes := finalBytes - f.addedBytes + uint64(recordBytes) + installWriteBytes + reserveBytes; usage.AvailBytes < neededBytes {
		return fmt.Errorf("%w: %d bytes are free, and the repair needs at least %d", ErrNoRoom, usage.AvailBytes, neededBytes)
	}
	return nil
}

func (f *stagedFiles) add(key, value []byte) error {
	if err := f.checkSpace(len(key) + len(value)); err != nil {
		return err
	}
	if f.writer != nil && f.lastFileBytes >= installFileBytes {
		if err := f.closeFile(); err != nil {
			return err
		}
	}
	if f.writer == nil {
		if err := f.openFile(); err != nil {
			return err
		}
	}
	if err := f.writer.Set(key, value); err != nil {
		return f.fail(fmt.Errorf("write incoming snapshot: %w", err))
	}
	f.lastFileBytes += len(key) + len(value)
	return nil
}

// fail stops the store after a failed write. If the disk is only full, it
// returns ErrNoRoom instead: the snapshot is given up and will be sent again.
func (f *stagedFiles) fail(err error) error {
	var fullErr *disk.FullError
	if errors.As(err, &fullErr) {
		return fmt.Errorf("%w: %w", ErrNoRoom, err)
	}
	return f.staging.life.fail(err)
}

func (f *stagedFiles) openFile() error {
	name := fmt.Sprintf("%s-%d.sst", f.name, len(f.files))
	file, err := f.staging.fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return f.fail(fmt.Errorf("create %s: %w", name, err))
	}
	// Sync in small steps, because other writers wait for the disk too.
	file = vfs.NewSyncingFile(file, vfs.SyncingFileOptions{BytesPerSync: f.staging.options.BytesPerSync})
	f.files = append(f.files, name)
	const bottomLevel = 6 // The files use the table options of this level.
	options := f.staging.options.MakeWriterOptions(bottomLevel, f.staging.db.TableFormat())
	f.buffer.Reset(file)
	f.writer = sstable.NewWriter(tableFile{file, f.buffer}, options)
	f.lastFileBytes = 0
	return nil
}

// tableFile is an objstorage.Writable that writes to file through buffer.
type tableFile struct {
	file   vfs.File
	buffer *bufio.Writer
}

// Write appends to the file.
func (f tableFile) Write(p []byte) error {
	_, err := f.buffer.Write(p)
	return err
}

// Finish makes the file durable and closes it.
func (f tableFile) Finish() error {
	err := f.buffer.Flush()
	if err == nil {
		err = f.file.Sync()
	}
	return cmp.Or(err, f.file.Close())
}

// Abort closes a file that will be removed.
func (f tableFile) Abort() { _ = f.file.Close() }

// closeFile completes the last file, if it is open.
func (f *stagedFiles) closeFile() error {
	if f.writer == nil {
		return nil
	}
	writer := f.writer
	f.writer = nil
	if err := writer.Close(); err != nil {
		return f.fail(fmt.Errorf("write incoming snapshot: %w", err))
	}
	if table, err := writer.Metadata(); err == nil {
		f.closedBytes += int64(table.Size)
	}
	return nil
}

func (f *stagedFiles) writtenBytes() int64 {
	if f.writer == nil {
		return f.closedBytes
	}
	return f.closedBytes + int64(f.writer.Raw().EstimatedSize())
}

func (f *stagedFiles) abort() error {
	var errs []error
	if f.writer != nil {
		errs = append(errs, f.writer.Close())
		f.writer = nil
	}
	for _, name := range f.files {
		// A failed finish may have removed some of them.
		if err := f.staging.fs.Remove(name); err != nil && !isNotExist(err) {
			errs = append(errs, err)
		}
	}
	f.files = nil
	return errors.Join(errs...)
}

func isNotExist(err error) bool { return errors.Is(err, os.ErrNotExist) }

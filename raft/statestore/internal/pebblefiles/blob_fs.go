package pebblefiles

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// blobFS handles the failures of blob files that Pebble would mishandle:
//
//	failure                          Pebble alone                       with blobFS
//	a missing file or a bad footer   panics                             the read fails, and is reported
//	a bad block in a read            sends no event                     the read fails, and is reported
//	a bad block in a rewrite         panics                             the rewrite does not begin
//	no space for a write             leaves the file until a restart    the file is removed
//	no space for the last write      panics                             the write waits
//	a failed sync or close           panics                             the store stops
type blobFS struct {
	vfs.FS
	files *Files
}

// lastWriteRetry is the pause before the last write to a blob file is tried again on a full disk.
const lastWriteRetry = 100 * time.Millisecond

// blobDamage is an error for which IsDamage is true. It does not wrap its cause, so that Pebble does not treat it as
// corruption.
type blobDamage struct {
	path  string
	cause error
}

func (d blobDamage) Error() string { return fmt.Sprintf("%s: %v", d.path, d.cause) }

// Unwrap implements vfs.FS.
func (fs blobFS) Unwrap() vfs.FS { return fs.FS }

// Open implements vfs.FS.
func (fs blobFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	number, isBlob := blobNumber(fs, name)
	if !isBlob {
		return fs.FS.Open(name, options...)
	}
	f, err := openCheckedBlob(fs.FS, name, options...)
	if err != nil {
		return nil, fs.files.blobReadFailed(number, err)
	}
	return reportingBlob{f, fs.files}, nil
}

// reportingBlob is a blob file that Pebble reads.
type reportingBlob struct {
	*checkedBlob
	files *Files
}

func (f reportingBlob) ReadAt(p []byte, offset int64) (int, error) {
	if slices.Contains(f.files.damage.KnownDamage(f.number).Offsets, offset) {
		return 0, f.files.blobReadFailed(f.number, damageError{ErrKnownDamage})
	}
	n, err := f.checkedBlob.ReadAt(p, offset)
	if err != nil {
		return n, f.files.blobReadFailed(f.number, err)
	}
	return n, nil
}

// blobReadFailed reports a failed read, and returns the error for Pebble.
func (f *Files) blobReadFailed(file uint64, err error) error {
	if calledBy(blobRewrite) {
		// A rewrite cannot be aborted. This is rare, because checkRewrite has just read the block successfully.
		f.halt(fmt.Errorf("rewrite %s: %w", f.BlobPath(file), err))
	}
	if !IsDamage(err) {
		return err
	}
	f.reportDamage(file, f.BlobPath(file), err)
	if calledBy(compaction) {
		f.life.Sleep(retryPause)
	}
	return blobDamage{f.BlobPath(file), err}
}

// Create implements vfs.FS.
func (fs blobFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == rewriteWrites {
		if err := fs.files.checkRewrite(); err != nil {
			return nil, fmt.Errorf("%w: %w", errRewriteRefused, err)
		}
	}
	f, err := fs.FS.Create(name, category)
	if _, isBlob := blobNumber(fs, name); err != nil || !isBlob {
		return f, err
	}
	return &createdBlob{File: f, fs: fs, name: name}, nil
}

// createdBlob is a blob file that Pebble writes.
type createdBlob struct {
	vfs.File
	fs   blobFS
	name string
	// abandoned is true after a write has failed for lack of disk space.
	abandoned bool
}

// Write writes all of p. If the disk is full, the write fails and the file is abandoned, except for the last write to
// the file, which is retried.
func (f *createdBlob) Write(p []byte) (writtenBytes int, err error) {
	for {
		n, err := f.File.Write(p[writtenBytes:])
		writtenBytes += n
		if _, isFull := errors.AsType[*disk.FullError](err); !isFull {
			return writtenBytes, f.haltOn(err)
		}
		if !calledBy(lastWrite) {
			f.abandoned = true
			return writtenBytes, err
		}
		f.fs.files.stop.NoteFull()
		if !f.fs.files.life.Sleep(lastWriteRetry) { // Give up if the store closes, so that Close does not wait for disk space.
			return writtenBytes, f.haltOn(err)
		}
	}
}

func (f *createdBlob) Sync() error     { return f.haltOn(f.File.Sync()) }
func (f *createdBlob) SyncData() error { return f.haltOn(f.File.SyncData()) }

func (f *createdBlob) SyncTo(length int64) (fullSync bool, err error) {
	fullSync, err = f.File.SyncTo(length)
	return fullSync, f.haltOn(err)
}

func (f *createdBlob) Close() error {
	err := f.File.Close()
	if f.abandoned {
		return errors.Join(err, f.fs.Remove(f.name))
	}
	return f.haltOn(err)
}

// haltOn halts the store and blocks forever, unless err is nil or the file is abandoned. In those cases it returns nil.
func (f *createdBlob) haltOn(err error) error {
	if err != nil && !f.abandoned {
		f.fs.files.halt(fmt.Errorf("write %s: %w", f.name, err))
	}
	return nil
}

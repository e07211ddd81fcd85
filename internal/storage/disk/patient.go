package disk

import (
	"os"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// fullRetryPause is the pause before a write is retried on a full disk.
const fullRetryPause = 100 * time.Millisecond

// tableRetryPause is the pause before a new table is created after the disk was full. Pebble
// itself would retry at once, and write the whole table again.
const tableRetryPause = time.Second

// FullError means that a write to a table failed because the disk is full. Pebble deletes
// the table, which frees its space. Pebble still has the data, and writes the table again
// later.
type FullError struct{ Err error }

func (e *FullError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *FullError) Unwrap() error { return e.Err }

// FS wraps fs for the stores, so that a full disk does not look like a failed one. A write
// that finds the disk full waits and is retried, as if the disk were slow. That is safe,
// because unwritten data has not been acknowledged. Only writes to tables fail, with a
// *FullError, because half a table would occupy space that another one needs.
//
// FS does not change syncs: a failed sync is never retried, whatever the reason.
func (s *Space) FS(fs vfs.FS) vfs.FS { return retryingFS{FS: fs, space: s} }

type retryingFS struct {
	vfs.FS
	space *Space
}

func (p retryingFS) Unwrap() vfs.FS { return p.FS }

// isTable reports whether a file is one of Pebble's tables.
func isTable(name string) bool {
	ext := filepath.Ext(name)
	return ext == ".sst" || ext == ".blob"
}

// retryWhileFull runs an operation on the named file, and retries it while the disk is full. For a table, it
// returns a *FullError instead. An empty name makes it retry for any kind of file.
func (s *Space) retryWhileFull(name string, operation func() error) error {
	for {
		err := operation()
		if !IsFull(err) {
			return err
		}
		s.noteFull(err)
		if isTable(name) {
			return &FullError{err}
		}
		if !s.wait(fullRetryPause) {
			return err
		}
	}
}

// delayNewTable delays a new table if a write has just failed on a full disk.
func (s *Space) delayNewTable(name string) {
	if fullAt := s.fullAt.Load(); fullAt != nil && isTable(name) {
		if remaining := tableRetryPause - time.Since(*fullAt); remaining > 0 {
			s.wait(remaining)
		}
	}
}

func (p retryingFS) openFile(name string, open func() (vfs.File, error)) (f vfs.File, err error) {
	p.space.delayNewTable(name)
	err = p.space.retryWhileFull(name, func() error { f, err = open(); return err })
	if err != nil {
		return nil, err
	}
	return &retryingFile{File: f, name: name, space: p.space}, nil
}

func (p retryingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return p.openFile(name, func() (vfs.File, error) { return p.FS.Create(name, category) })
}

func (p retryingFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, options ...vfs.OpenOption) (vfs.File, error) {
	return p.openFile(name, func() (vfs.File, error) { return p.FS.OpenReadWrite(name, category, options...) })
}

func (p retryingFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return p.openFile(to, func() (vfs.File, error) { return p.FS.ReuseForWrite(from, to, category) })
}

// Link, like Rename and MkdirAll, may need another block for the directory.
func (p retryingFS) Link(from, to string) error {
	return p.space.retryWhileFull("", func() error { return p.FS.Link(from, to) })
}

func (p retryingFS) Rename(from, to string) error {
	return p.space.retryWhileFull("", func() error { return p.FS.Rename(from, to) })
}

func (p retryingFS) MkdirAll(dir string, mode os.FileMode) error {
	return p.space.retryWhileFull("", func() error { return p.FS.MkdirAll(dir, mode) })
}

type retryingFile struct {
	vfs.File
	name  string
	space *Space
}

func (f *retryingFile) Write(p []byte) (written int, err error) {
	err = f.space.retryWhileFull(f.name, func() error {
		n, err := f.File.Write(p[written:])
		written += n
		return err
	})
	return written, err
}

func (f *retryingFile) WriteAt(p []byte, offset int64) (written int, err error) {
	err = f.space.retryWhileFull(f.name, func() error {
		n, err := f.File.WriteAt(p[written:], offset+int64(written))
		written += n
		return err
	})
	return written, err
}

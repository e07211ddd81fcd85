package disk

import (
	"os"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// fullRetry is the pause before a write is retried on a full disk.
const fullRetry = 100 * time.Millisecond

// tableRetry is the pause before a new table is created after the disk was full. Pebble
// itself would retry at once, and write the whole table again.
const tableRetry = time.Second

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
func (s *Space) FS(fs vfs.FS) vfs.FS { return patientFS{FS: fs, space: s} }

type patientFS struct {
	vfs.FS
	space *Space
}

func (p patientFS) Unwrap() vfs.FS { return p.FS }

// isTable reports whether a file is one of Pebble's tables.
func isTable(name string) bool {
	ext := filepath.Ext(name)
	return ext == ".sst" || ext == ".blob"
}

// try runs do, and retries it while the disk is full.
func (s *Space) try(name string, do func() error) error {
	for {
		err := do()
		if !IsFull(err) {
			return err
		}
		s.noteFull(err)
		if isTable(name) {
			return &FullError{err}
		}
		if !s.wait(fullRetry) {
			return err
		}
	}
}

// pause delays a new table if a write has just failed on a full disk.
func (s *Space) pause(name string) {
	if at := s.fullAt.Load(); at != nil && isTable(name) {
		if left := tableRetry - time.Since(*at); left > 0 {
			s.wait(left)
		}
	}
}

func (p patientFS) file(name string, do func() (vfs.File, error)) (f vfs.File, err error) {
	p.space.pause(name)
	err = p.space.try(name, func() error { f, err = do(); return err })
	if err != nil {
		return nil, err
	}
	return &patientFile{File: f, name: name, space: p.space}, nil
}

func (p patientFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return p.file(name, func() (vfs.File, error) { return p.FS.Create(name, category) })
}

func (p patientFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, options ...vfs.OpenOption) (vfs.File, error) {
	return p.file(name, func() (vfs.File, error) { return p.FS.OpenReadWrite(name, category, options...) })
}

func (p patientFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return p.file(to, func() (vfs.File, error) { return p.FS.ReuseForWrite(from, to, category) })
}

// Link, like Rename and MkdirAll, may need another block for the directory.
func (p patientFS) Link(from, to string) error {
	return p.space.try("", func() error { return p.FS.Link(from, to) })
}

func (p patientFS) Rename(from, to string) error {
	return p.space.try("", func() error { return p.FS.Rename(from, to) })
}

func (p patientFS) MkdirAll(dir string, mode os.FileMode) error {
	return p.space.try("", func() error { return p.FS.MkdirAll(dir, mode) })
}

type patientFile struct {
	vfs.File
	name  string
	space *Space
}

func (f *patientFile) Write(p []byte) (written int, err error) {
	err = f.space.try(f.name, func() error {
		n, err := f.File.Write(p[written:])
		written += n
		return err
	})
	return written, err
}

func (f *patientFile) WriteAt(p []byte, at int64) (written int, err error) {
	err = f.space.try(f.name, func() error {
		n, err := f.File.WriteAt(p[written:], at+int64(written))
		written += n
		return err
	})
	return written, err
}

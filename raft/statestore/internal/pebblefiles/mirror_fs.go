package pebblefiles

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
)

// Pebble reads its manifest and its options only when it opens, and cannot be told to write them again. So the store
// keeps both in memory, and replaces a damaged file itself.

// mirrorFS keeps a copy of Pebble's current manifest and options.
type mirrorFS struct {
	vfs.FS
	manifest atomic.Pointer[manifestFile]
	// options has the content of the OPTIONS files by path. It does not change after Open.
	options map[string][]byte
	// repairing is held during a repair, because it uses a temporary file with a fixed name.
	repairing sync.Mutex
}

// Unwrap implements vfs.FS.
func (fs *mirrorFS) Unwrap() vfs.FS { return fs.FS }

// Create implements vfs.FS.
func (fs *mirrorFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	if err != nil || !strings.HasPrefix(fs.PathBase(name), "MANIFEST-") {
		return f, err
	}
	m := &manifestFile{File: f, path: name}
	m.content.Store(new([]byte))
	fs.manifest.Store(m)
	return m, nil
}

// Rename implements vfs.FS. Pebble writes its options to a temporary file first.
func (fs *mirrorFS) Rename(oldName, newName string) error {
	if strings.HasPrefix(fs.PathBase(newName), "OPTIONS-") {
		content, err := filecheck.ReadSmall(fs.FS, oldName, math.MaxInt64)
		if err != nil {
			return err
		}
		fs.options = map[string][]byte{newName: content}
	}
	return fs.FS.Rename(oldName, newName)
}

// manifestFile is a manifest that Pebble writes. Pebble calls only Write, Sync and Close.
type manifestFile struct {
	path string
	// content is what has been written. It only grows, and is replaced under mu.
	content atomic.Pointer[[]byte]

	mu sync.Mutex // mu guards the fields below.
	vfs.File
	closed bool
	// repairErr is set if a repair has failed midway, so that it is unknown which file would
	// survive a crash. Every later Sync then fails.
	repairErr error
}

func (m *manifestFile) Write(p []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	content := append(*m.content.Load(), p...)
	n, err := m.File.Write(p)
	if err == nil {
		m.content.Store(&content)
	}
	return n, err
}

func (m *manifestFile) Sync() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.repairErr != nil {
		return m.repairErr
	}
	return m.File.Sync()
}

func (m *manifestFile) Close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.closed = true
	return m.File.Close()
}

// Mirrored lists the manifest and the options, which the next Open needs. Their checks replace a damaged file.
func (f *Files) Mirrored() []filecheck.File {
	m := f.mirror.manifest.Load()
	files := []filecheck.File{
		f.mirroredFile(m.path, *m.content.Load(), func() bool { return f.mirror.manifest.Load() == m }, func() error { return f.rewriteManifest(m) }),
	}
	for path, content := range f.mirror.options {
		rewrite := func() error { return disk.WriteFile(f.fs, path, bytes.Clone(content)) }
		files = append(files, f.mirroredFile(path, content, func() bool { return true }, rewrite))
	}
	return files
}

// mirroredFile returns a file whose check verifies that it begins with the given content. The check
// ignores a mismatch once isNeeded returns false.
func (f *Files) mirroredFile(path string, content []byte, isNeeded func() bool, rewrite func() error) filecheck.File {
	check := func(context.Context, filecheck.Meter) (filecheck.Finding, error) {
		release, err := f.life.KeepOpen()
		if err != nil {
			return filecheck.Finding{}, err
		}
		defer release()
		storedContent, cause := filecheck.ReadSmall(f.fs, path, int64(len(content)))
		if cause == nil && !bytes.Equal(storedContent, content) {
			cause = errors.New("its content differs from what was written")
		}
		if cause == nil || !isNeeded() {
			return filecheck.Finding{}, nil
		}
		f.mirror.repairing.Lock()
		defer f.mirror.repairing.Unlock()
		return filecheck.Repair(cause, rewrite), nil
	}
	return filecheck.File{Path: path, Bytes: int64(len(content)), Check: check}
}

// rewriteManifest replaces the file of a manifest. Most of it is written without the lock:
// on a full disk that write waits for compactions to free space, and those need the
// manifest.
func (f *Files) rewriteManifest(m *manifestFile) error {
	content := *m.content.Load()
	if endOfChunks(content, 0) != len(content) {
		return errors.New("the copy in memory is damaged")
	}
	dir := f.fs.PathDir(m.path)
	temp := f.fs.PathJoin(dir, "manifest.tmp")
	file, err := f.fs.Create(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = file.Write(bytes.Clone(content))
	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil {
		_, err = file.Write(bytes.Clone((*m.content.Load())[len(content):]))
	}
	if err == nil {
		err = file.Sync()
	}
	if err != nil || m.closed {
		return errors.Join(err, file.Close(), f.fs.Remove(temp))
	}
	_ = m.File.Close() // Its content no longer matters.
	m.File = file
	if err := errors.Join(f.fs.Rename(temp, m.path), disk.SyncDir(f.fs, dir)); err != nil {
		m.repairErr = fmt.Errorf("replace the manifest: %w", err)
		f.stop.Fail(m.repairErr)
	}
	return m.repairErr
}

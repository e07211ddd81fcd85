package statestore

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"math/bits"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
)

// Pebble reads its manifest and its options only when it opens, and cannot be told to write them again. So the store
// keeps both in memory, and replaces a damaged file itself.

// manifestBytes is the size from which Pebble may begin a new manifest. It does so once the logged changes
// also outnumber the live tables.
const manifestBytes = 1 << 20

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

// filesForOpen lists the files other than tables that the next Open needs.
func (e *pebbleEngine) filesForOpen() []filecheck.File {
	m := e.mirror.manifest.Load()
	files := []filecheck.File{
		filecheck.FormatFile(e.claim, e.fs, e.damage.dir),
		e.mirroredFile(m.path, *m.content.Load(), func() bool { return e.mirror.manifest.Load() == m }, func() error { return e.rewriteManifest(m) }),
	}
	for path, content := range e.mirror.options {
		rewrite := func() error { return disk.WriteFile(e.fs, path, bytes.Clone(content)) }
		files = append(files, e.mirroredFile(path, content, func() bool { return true }, rewrite))
	}
	return files
}

// mirroredFile returns a file whose check verifies that it begins with the given content. The check
// ignores a mismatch once isNeeded returns false.
func (e *pebbleEngine) mirroredFile(path string, content []byte, isNeeded func() bool, rewrite func() error) filecheck.File {
	check := func(context.Context, filecheck.Meter) (filecheck.Finding, error) {
		if err := e.beginScrub(); err != nil {
			return filecheck.Finding{}, err
		}
		defer e.scrubs.running.Done()
		storedContent, cause := filecheck.ReadSmall(e.fs, path, int64(len(content)))
		if cause == nil && !bytes.Equal(storedContent, content) {
			cause = errors.New("its content differs from what was written")
		}
		if cause == nil || !isNeeded() {
			return filecheck.Finding{}, nil
		}
		e.mirror.repairing.Lock()
		defer e.mirror.repairing.Unlock()
		return filecheck.Repair(cause, rewrite), nil
	}
	return filecheck.File{Path: path, Bytes: int64(len(content)), Check: check}
}

// rewriteManifest replaces the file of a manifest. Most of it is written without the lock:
// on a full disk that write waits for compactions to free space, and those need the
// manifest.
func (e *pebbleEngine) rewriteManifest(m *manifestFile) error {
	content := *m.content.Load()
	if endOfChunks(content, 0) != len(content) {
		return errors.New("the copy in memory is damaged")
	}
	dir := e.fs.PathDir(m.path)
	temp := e.fs.PathJoin(dir, "manifest.tmp")
	f, err := e.fs.Create(temp, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(bytes.Clone(content))
	m.mu.Lock()
	defer m.mu.Unlock()
	if err == nil {
		_, err = f.Write(bytes.Clone((*m.content.Load())[len(content):]))
	}
	if err == nil {
		err = f.Sync()
	}
	if err != nil || m.closed {
		return errors.Join(err, f.Close(), e.fs.Remove(temp))
	}
	_ = m.File.Close() // Its content no longer matters.
	m.File = f
	if err := errors.Join(e.fs.Rename(temp, m.path), disk.SyncDir(e.fs, dir)); err != nil {
		m.repairErr = fmt.Errorf("replace the manifest: %w", err)
		e.stop.Fail(m.repairErr)
	}
	return m.repairErr
}

// A manifest consists of blocks, which are filled with chunks. A chunk has a checksum (4 bytes), a length (2), a
// type (1), and a record or a part of one.
const (
	manifestBlockBytes = 32 << 10
	chunkHeaderBytes   = 7
	chunkWhole         = 1
	chunkFirst         = 2
	chunkChecksumMask  = 0xa282ead8
)

// checkManifest refuses a manifest in which intact records follow a damaged one. Pebble would take the damage for the
// end of the file, open an old state, and delete all newer tables. A crash can only damage the last record, because
// each one is synced before the next is written.
func checkManifest(o Options, dir string) error {
	name, err := atomicfs.ReadMarker(o.FS, dir, "manifest")
	if err != nil {
		return nil // The store is new, or Pebble will report the error.
	}
	if name == "" {
		return checkNoTables(o, dir)
	}
	content, err := filecheck.ReadSmall(o.FS, o.FS.PathJoin(dir, name), math.MaxInt64)
	if errors.Is(err, syscall.EIO) { // The disk has just read other files, so this is a bad sector.
		return &DamagedError{Dir: o.Dir, Err: err}
	}
	if err != nil {
		return nil
	}
	damageOffset := endOfChunks(content, 0)
	for offset := damageOffset + 1; offset+chunkHeaderBytes < len(content); offset++ {
		kind := content[offset+chunkHeaderBytes-1]
		beginsRecord := kind == chunkWhole || kind == chunkFirst
		if !beginsRecord || inTrailer(offset) {
			continue
		}
		offset = endOfChunks(content, offset)
		if offset == len(content) {
			return &DamagedError{Dir: o.Dir, Err: fmt.Errorf("%s has a damaged record at offset %d", name, damageOffset)}
		}
	}
	return nil
}

// checkNoTables refuses a store that has tables, although no marker names a manifest. Pebble would take it for a new
// store, and delete the tables.
func checkNoTables(o Options, dir string) error {
	names, err := o.FS.List(dir)
	for _, name := range names {
		if strings.HasSuffix(name, ".sst") {
			return &DamagedError{Dir: o.Dir, Err: errors.New("it has tables, but the file marker.manifest.* is missing")}
		}
	}
	return err
}

// dropDamagedOptions removes the OPTIONS files that would keep Pebble from opening. Pebble only compares them with
// the current options, in points that never change, and then writes a new one.
func dropDamagedOptions(o Options, current *pebble.Options, dir string) {
	names, _ := o.FS.List(dir) // Pebble will report the error, unless the store is new.
	for _, name := range names {
		if !strings.HasPrefix(name, "OPTIONS-") {
			continue
		}
		path := o.FS.PathJoin(dir, name)
		content, err := filecheck.ReadSmall(o.FS, path, math.MaxInt64)
		if err == nil {
			err = current.CheckCompatibility(dir, string(content))
		}
		if err != nil && o.FS.Remove(path) == nil {
			o.Logger.Warn("a file was damaged, and is written again", "file", path, "err", err.Error())
		}
	}
}

// inTrailer reports whether the rest of a block is too short for a chunk.
func inTrailer(offset int) bool {
	return manifestBlockBytes-offset%manifestBlockBytes < chunkHeaderBytes
}

// endOfChunks returns the end of the intact chunks that begin at an offset of a manifest.
func endOfChunks(content []byte, offset int) int {
	for offset < len(content) {
		if inTrailer(offset) {
			offset++
			continue
		}
		chunk := content[offset:]
		if len(chunk) < chunkHeaderBytes {
			break
		}
		end := chunkHeaderBytes + int(binary.LittleEndian.Uint16(chunk[4:]))
		if end > len(chunk) {
			break
		}
		sum := crc32.Checksum(chunk[chunkHeaderBytes-1:end], crc32.MakeTable(crc32.Castagnoli))
		if bits.RotateLeft32(sum, -15)+chunkChecksumMask != binary.LittleEndian.Uint32(chunk) {
			break
		}
		offset += end
	}
	return offset
}

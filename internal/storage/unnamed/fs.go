package unnamed

import (
	"errors"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FS is a file system for a temporary Pebble store. It keeps the names in memory, and the contents of all files in one
// unnamed file. An unnamed file for each would have to stay open, and 100 GiB would take more descriptors than many systems
// allow.
//
// The space of removed files is reused, and returns to the system at Close. Files can only be appended to, directories
// cannot be renamed, and nothing is synced. FS is safe for concurrent use.
type FS struct {
	// FS has the directories and locks, and an empty file for each file.
	vfs.FS
	space *space

	// mu guards contents, and keeps it consistent with the names.
	mu sync.Mutex
	// contents has the content of each file, by its clean path.
	contents map[string]*content
}

// NewFS returns an empty file system on the disk of dir; see Create.
func NewFS(dir string) (*FS, error) {
	file, err := Create(dir)
	if err != nil {
		return nil, err
	}
	return &FS{FS: vfs.NewMem(), space: &space{file: file}, contents: make(map[string]*content)}, nil
}

// Close frees all files, even open ones.
func (fs *FS) Close() error { return fs.space.file.Close() }

// bind gives a name to a content, and releases the content that had the name. c may be nil. The caller must hold mu.
func (fs *FS) bind(name string, c *content) {
	name = path.Clean(name)
	previous := fs.contents[name]
	delete(fs.contents, name)
	if c != nil {
		fs.contents[name] = c.retain()
	}
	if previous != nil {
		previous.release()
	}
}

// Create implements vfs.FS.
func (fs *FS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	entry, err := fs.FS.Create(name, category)
	if err != nil {
		return nil, err
	}
	c := &content{space: fs.space}
	fs.bind(name, c)
	return &file{File: entry, content: c.retain()}, nil
}

// Open implements vfs.FS.
func (fs *FS) Open(name string, _ ...vfs.OpenOption) (vfs.File, error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	entry, err := fs.FS.Open(name)
	if c := fs.contents[path.Clean(name)]; err == nil && c != nil {
		return &file{File: entry, content: c.retain()}, nil
	}
	return entry, err
}

// Stat implements vfs.FS.
func (fs *FS) Stat(name string) (vfs.FileInfo, error) {
	f, err := fs.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return f.Stat()
}

// Link implements vfs.FS.
func (fs *FS) Link(from, to string) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if err := fs.FS.Link(from, to); err != nil {
		return err
	}
	fs.bind(to, fs.contents[path.Clean(from)])
	return nil
}

// Rename implements vfs.FS.
func (fs *FS) Rename(from, to string) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if info, err := fs.FS.Stat(from); err == nil && info.IsDir() {
		return &os.LinkError{Op: "rename", Old: from, New: to, Err: errors.ErrUnsupported}
	}
	if err := fs.FS.Rename(from, to); err != nil || path.Clean(from) == path.Clean(to) {
		return err
	}
	fs.bind(to, fs.contents[path.Clean(from)])
	fs.bind(from, nil)
	return nil
}

// Remove implements vfs.FS.
func (fs *FS) Remove(name string) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if err := fs.FS.Remove(name); err != nil {
		return err
	}
	fs.bind(name, nil)
	return nil
}

// RemoveAll implements vfs.FS.
func (fs *FS) RemoveAll(name string) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if err := fs.FS.RemoveAll(name); err != nil {
		return err
	}
	fs.bind(name, nil)
	prefix := path.Clean(name) + "/"
	for other := range fs.contents {
		if strings.HasPrefix(other, prefix) {
			fs.bind(other, nil)
		}
	}
	return nil
}

// OpenReadWrite is not supported. A store does not need it.
func (*FS) OpenReadWrite(string, vfs.DiskWriteCategory, ...vfs.OpenOption) (vfs.File, error) {
	return nil, errors.ErrUnsupported
}

// ReuseForWrite is not supported. Pebble needs it only for a write-ahead log.
func (*FS) ReuseForWrite(string, string, vfs.DiskWriteCategory) (vfs.File, error) {
	return nil, errors.ErrUnsupported
}

// GetDiskUsage implements vfs.FS. The space of removed files counts as available.
func (fs *FS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	usage, err := vfs.Default.GetDiskUsage(filepath.Dir(fs.space.file.Name()))
	reusable := min(fs.space.freeBytes(), usage.UsedBytes)
	usage.AvailBytes += reusable
	usage.UsedBytes -= reusable
	return usage, err
}

package disktest

import (
	"math/rand/v2"
	"path"
	"strings"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FS is a file system in memory with a page cache. It is safe for concurrent use.
type FS struct {
	// FS provides the directories, names and locks. Its files are empty.
	vfs.FS

	// mu guards the fields below and all inodes.
	mu  sync.Mutex
	rng *rand.Rand
	// files is keyed by path.
	files map[string]*inode
	// synced holds the entries of each directory at its last sync. A nil inode is a
	// directory.
	synced map[string]map[string]*inode
	// shouldFail is the argument of FailSync.
	shouldFail func(name string) bool
	failed     bool
}

// New returns an empty file system. The seed decides what reaches the disk without a successful sync.
func New(seed uint64) *FS {
	return &FS{
		FS: vfs.NewMem(), rng: rand.New(rand.NewPCG(seed, 0)),
		files: map[string]*inode{}, synced: map[string]map[string]*inode{},
	}
}

// FailSync makes the next sync of a matching file or directory fail. A random part of the
// unsynced data still reaches the disk.
func (fs *FS) FailSync(matches func(name string) bool) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.shouldFail = matches
	fs.failed = false
}

// Failed reports whether a sync has failed since the last call of FailSync.
func (fs *FS) Failed() bool {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.failed
}

// mustFail reports whether this sync fails. The caller holds mu.
func (fs *FS) mustFail(name string) bool {
	if fs.shouldFail == nil || !fs.shouldFail(name) {
		return false
	}
	fs.shouldFail = nil
	fs.failed = true
	return true
}

// AfterKill returns the file system that the next process finds if all processes end now.
// evictPercent is the probability, in percent, that the kernel has dropped a clean page.
func (fs *FS) AfterKill(evictPercent int) *FS {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	next, copies := New(fs.rng.Uint64()), copier{}
	fs.copyDirs(next, ".")
	for name, i := range fs.files {
		next.addFile(name, copies.copyOf(i))
	}
	for dir, entries := range fs.synced {
		next.synced[dir] = copies.copyEntries(entries)
	}
	for _, i := range copies {
		i.evict(fs.rng, evictPercent)
	}
	return next
}

// AfterPowerCut returns the content of the disk if the power fails now. writtenPercent is the probability, in percent,
// that an unsynced block has reached the disk.
func (fs *FS) AfterPowerCut(writtenPercent int) *FS {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	next, copies := New(fs.rng.Uint64()), copier{}
	fs.restore(next, copies, ".")
	for _, i := range copies {
		i.writeDirtyBlocks(fs.rng, writtenPercent)
		i.evict(fs.rng, 100)
	}
	return next
}

// restore copies the durable content of a directory.
func (fs *FS) restore(next *FS, copies copier, dir string) {
	next.synced[dir] = copies.copyEntries(fs.synced[dir])
	for name, i := range next.synced[dir] {
		name = path.Join(dir, name)
		if i != nil {
			next.addFile(name, i)
			continue
		}
		_ = next.FS.MkdirAll(name, 0o700) // This cannot fail in memory.
		fs.restore(next, copies, name)
	}
}

func (fs *FS) copyDirs(next *FS, dir string) {
	names, _ := fs.list(dir)
	for _, name := range names {
		name = path.Join(dir, name)
		if info, err := fs.FS.Stat(name); err == nil && info.IsDir() {
			_ = next.FS.MkdirAll(name, 0o700)
			fs.copyDirs(next, name)
		}
	}
}

// list returns the names in a directory. The parent of "log" is ".", which vfs.MemFS does not know.
func (fs *FS) list(dir string) ([]string, error) { return fs.FS.List(strings.TrimPrefix(dir, ".")) }

// addFile adds a file of an earlier FS under the given name.
func (fs *FS) addFile(name string, i *inode) {
	if f, err := fs.FS.Create(name, vfs.WriteCategoryUnspecified); err == nil {
		_ = f.Close()
	}
	fs.files[name] = i
}

// copier holds the copies of inodes, so that a file with two names stays one file.
type copier map[*inode]*inode

func (c copier) copyOf(i *inode) *inode {
	if c[i] == nil {
		c[i] = i.clone()
	}
	return c[i]
}

func (c copier) copyEntries(from map[string]*inode) map[string]*inode {
	to := map[string]*inode{}
	for name, i := range from {
		to[name] = nil
		if i != nil {
			to[name] = c.copyOf(i)
		}
	}
	return to
}

// clean returns the canonical form of a path, for use as a map key.
func clean(name string) string { return path.Clean(strings.TrimLeft(name, "/")) }

// Create implements vfs.FS.
func (fs *FS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f, err := fs.FS.Create(name, category)
	if err != nil {
		return nil, err
	}
	i := &inode{dirty: map[int]bool{}}
	fs.files[clean(name)] = i
	return &file{File: f, fs: fs, name: clean(name), inode: i}, nil
}

// Open implements vfs.FS.
func (fs *FS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f, err := fs.FS.Open(name, options...)
	return fs.wrapFile(name, f, err)
}

// OpenReadWrite implements vfs.FS.
func (fs *FS) OpenReadWrite(name string, category vfs.DiskWriteCategory, options ...vfs.OpenOption) (vfs.File, error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f, err := fs.FS.OpenReadWrite(name, category, options...)
	return fs.wrapFile(name, f, err)
}

func (fs *FS) wrapFile(name string, f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	if info, err := f.Stat(); err == nil && info.IsDir() {
		return f, nil
	}
	i := fs.files[clean(name)]
	if i == nil { // This is a new file or a lock.
		i = &inode{dirty: map[int]bool{}}
		fs.files[clean(name)] = i
	}
	return &file{File: f, fs: fs, name: clean(name), inode: i}, nil
}

// OpenDir implements vfs.FS.
func (fs *FS) OpenDir(name string) (vfs.File, error) {
	f, err := fs.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return &directory{File: f, fs: fs, name: clean(name)}, nil
}

// ReuseForWrite implements vfs.FS.
func (fs *FS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.Rename(from, to); err != nil {
		return nil, err
	}
	return fs.OpenReadWrite(to, category)
}

// Link implements vfs.FS.
func (fs *FS) Link(from, to string) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	err := fs.FS.Link(from, to)
	if err == nil {
		fs.files[clean(to)] = fs.files[clean(from)]
	}
	return err
}

// Rename implements vfs.FS, for files only.
func (fs *FS) Rename(from, to string) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	err := fs.FS.Rename(from, to)
	if err == nil {
		fs.files[clean(to)] = fs.files[clean(from)]
		delete(fs.files, clean(from))
	}
	return err
}

// Remove implements vfs.FS.
func (fs *FS) Remove(name string) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	err := fs.FS.Remove(name)
	if err == nil {
		delete(fs.files, clean(name))
	}
	return err
}

// RemoveAll implements vfs.FS.
func (fs *FS) RemoveAll(name string) error {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	err := fs.FS.RemoveAll(name)
	for file := range fs.files {
		if file == clean(name) || strings.HasPrefix(file, clean(name)+"/") {
			delete(fs.files, file)
		}
	}
	return err
}

// directory is an open directory.
type directory struct {
	vfs.File
	fs   *FS
	name string
}

// Sync writes the names of a directory to the disk. A directory can be synced again after a failure,
// because file systems keep their metadata in a journal.
func (d *directory) Sync() error {
	d.fs.mu.Lock()
	defer d.fs.mu.Unlock()
	if d.fs.mustFail(d.name) {
		return syscall.EIO
	}
	names, err := d.fs.list(d.name)
	if err != nil {
		return err
	}
	entries := map[string]*inode{}
	for _, name := range names {
		fullPath := path.Join(d.name, name)
		if info, err := d.fs.FS.Stat(fullPath); err != nil {
			return err
		} else if info.IsDir() {
			entries[name] = nil
		} else if entries[name] = d.fs.files[fullPath]; entries[name] == nil {
			// The entry is a lock file.
			entries[name] = &inode{dirty: map[int]bool{}}
		}
	}
	d.fs.synced[d.name] = entries
	return nil
}

func (d *directory) SyncData() error { return d.Sync() }

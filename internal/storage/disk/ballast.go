package disk

import (
	"errors"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// ballastBytes is the disk space that a start needs: a segment of the log, its side
	// files, Pebble's manifest, and the first entries.
	ballastBytes    = 16 << 20
	ballastBytesMin = 1 << 20
)

// Ballast is a file that reserves disk space. A node deletes it when the disk is full. So a
// node can start and serve reads even if something else has filled the disk, and has the
// space that it needs to reclaim deleted data.
type Ballast struct {
	fs   vfs.FS
	path string

	mu sync.Mutex // mu guards size and the file.
	// size is how much Fill has reserved. It is 0 after Release, and for a file from an earlier start. It is
	// ballastBytes, without a file, if the file system cannot preallocate.
	size int64
}

// NewBallast returns the ballast with this name in dir. The file may exist from an earlier start.
func NewBallast(fs vfs.FS, dir, name string) *Ballast {
	return &Ballast{fs: fs, path: fs.PathJoin(dir, name)}
}

// Release deletes the file.
func (b *Ballast) Release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.size = 0
	if b.fs.Remove(b.path) == nil {
		_ = SyncDir(b.fs, b.fs.PathDir(b.path)) // Some file systems free the space only after this sync.
	}
}

// Fill reserves the space again, or part of it if the disk is nearly full. There is no
// ballast on file systems that cannot preallocate.
func (b *Ballast) Fill() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.size == ballastBytes || vfs.Root(b.fs) != vfs.Default {
		return
	}
	f, err := b.fs.Create(b.path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return
	}
	size := int64(ballastBytes)
	for err = f.Preallocate(0, size); IsFull(err) && size > ballastBytesMin; err = f.Preallocate(0, size) {
		size /= 2
	}
	err = errors.Join(err, f.Close())
	if err != nil {
		_ = b.fs.Remove(b.path)
		if !IsFull(err) {
			b.size = ballastBytes // This keeps the next Fill from trying again.
		}
		return
	}
	b.size = size
}

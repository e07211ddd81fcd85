// Package slowdisk wraps a file system, so that tests can count its bytes and delay its reads.
package slowdisk

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FS is a disk without a page cache, which serves any number of reads at the same time.
type FS struct {
	vfs.FS
	// ReadBytes counts the bytes of ReadAt, and WrittenBytes those of Write.
	ReadBytes, WrittenBytes atomic.Int64
	// PrefetchCalls counts the calls of Prefetch.
	PrefetchCalls atomic.Int64

	// mu guards the following fields.
	mu             sync.Mutex
	delay          time.Duration
	inFlight, peak int
}

// SetDelay sets the time that each ReadAt takes.
func (fs *FS) SetDelay(d time.Duration) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.delay = d
}

// TakePeak returns the greatest number of reads in flight since its last call.
func (fs *FS) TakePeak() int {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	peak := fs.peak
	fs.peak = 0
	return peak
}

func (fs *FS) addInFlight(n int) (delay time.Duration) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.inFlight += n
	fs.peak = max(fs.peak, fs.inFlight)
	return fs.delay
}

// Open implements vfs.FS.
func (fs *FS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	return fs.wrap(fs.FS.Open(name, options...))
}

// Create implements vfs.FS.
func (fs *FS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.wrap(fs.FS.Create(name, category))
}

func (fs *FS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return file{f, fs}, nil
}

type file struct {
	vfs.File
	fs *FS
}

func (f file) ReadAt(p []byte, offset int64) (int, error) {
	time.Sleep(f.fs.addInFlight(1))
	defer f.fs.addInFlight(-1)
	f.fs.ReadBytes.Add(int64(len(p)))
	return f.File.ReadAt(p, offset)
}

func (f file) Write(p []byte) (int, error) {
	f.fs.WrittenBytes.Add(int64(len(p)))
	return f.File.Write(p)
}

func (f file) Prefetch(offset, length int64) error {
	f.fs.PrefetchCalls.Add(1)
	return f.File.Prefetch(offset, length)
}

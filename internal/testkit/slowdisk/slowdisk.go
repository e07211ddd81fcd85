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
	// IgnoresPrefetch makes Prefetch start no read, as on systems without such a hint.
	IgnoresPrefetch bool

	// mu guards the following fields.
	mu    sync.Mutex
	delay time.Duration
	// reads holds the delayed reads since the last TakePeak.
	reads []period
}

// period is the time during which a read is in flight.
type period struct{ start, end time.Time }

// SetDelay sets the time that each ReadAt takes.
func (fs *FS) SetDelay(d time.Duration) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	fs.delay = d
}

// TakePeak returns the greatest number of reads that were in flight at once since the last call of TakePeak. A
// prefetched read begins with its Prefetch. A Prefetch without a ReadAt of the same bytes does not count.
func (fs *FS) TakePeak() (peak int) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for _, a := range fs.reads {
		inFlight := 0
		for _, b := range fs.reads {
			if !b.start.After(a.start) && b.end.After(a.start) {
				inFlight++
			}
		}
		peak = max(peak, inFlight)
	}
	fs.reads = nil
	return peak
}

// addRead records a read that began at the given time, and returns the time at which the disk delivers its data.
func (fs *FS) addRead(start time.Time) (end time.Time) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	end = start.Add(fs.delay)
	if fs.delay > 0 {
		fs.reads = append(fs.reads, period{start, end})
	}
	return end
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
	return &file{File: f, fs: fs}, nil
}

type file struct {
	vfs.File
	fs *FS
	// prefetched maps the extent of each prefetch to its time.
	prefetched sync.Map
}

type extent struct{ offset, length int64 }

func (f *file) ReadAt(p []byte, offset int64) (int, error) {
	start := time.Now()
	if prefetchedAt, ok := f.prefetched.LoadAndDelete(extent{offset, int64(len(p))}); ok {
		start = prefetchedAt.(time.Time)
	}
	time.Sleep(time.Until(f.fs.addRead(start)))
	f.fs.ReadBytes.Add(int64(len(p)))
	return f.File.ReadAt(p, offset)
}

func (f *file) Write(p []byte) (int, error) {
	f.fs.WrittenBytes.Add(int64(len(p)))
	return f.File.Write(p)
}

// Prefetch starts a read. A later ReadAt of the same bytes waits only for the rest of the delay.
func (f *file) Prefetch(offset, length int64) error {
	f.fs.PrefetchCalls.Add(1)
	if !f.fs.IgnoresPrefetch {
		f.prefetched.Store(extent{offset, length}, time.Now())
	}
	return nil
}

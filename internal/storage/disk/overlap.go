package disk

import (
	"math/rand/v2"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// On average, one in timedEvery reads is timed.
	timedEvery = 8
	// While reads are slow, fewer are timed, because each timed read blocks a processor until the disk has responded.
	timedEveryWhileSlow = 64
	// blockingMin is how many prefetched reads may block their threads at the same time, even on a single core.
	blockingMin = 2
	// queueTimeMax is how long a prefetched read waits for its turn before it blocks anyway. So a read that hangs does
	// not hold up the others, and reads still overlap on a file system that ignores the prefetch.
	queueTimeMax = 2 * time.Millisecond
	// A read has waited for the disk if it took longer than waitThreshold, plus a nanosecond for each byte.
	waitThreshold = 50 * time.Microsecond
	// A timed read adds waitScore to OverlapFS.score if it has waited, and otherwise subtracts 1. So the score rises
	// if more than a fifth of the reads wait.
	waitScore = 4
	// Reads count as slow if the score is at least scoreSlow. The score stays between zero and twice that.
	scoreSlow = 4 * waitScore
	// slowDuration is how long reads count as slow after the last read that waited.
	slowDuration = time.Second
)

// OverlapFS lets many random reads wait for the disk at the same time.
//
// A thread that waits in a read keeps its Go processor for some time, so other goroutines cannot start their reads.
// While reads are slow, each one therefore tells the kernel to prefetch its data, and yields. Then the reads take turns
// to block, one for each core, so that the spare processors of a server stay free. On systems that cannot prefetch, reads
// take no turns, and overlap as far as the runtime starts threads for them.
type OverlapFS struct {
	vfs.FS
	// blocking is a semaphore for the prefetched reads that block their threads. It is nil if reads take no turns.
	blocking chan struct{}
	score    atomic.Int32
	// waitedAt is the time of the last timed read that has waited.
	waitedAt atomic.Pointer[time.Time]
}

// NewOverlapFS returns an OverlapFS on top of fs, for a process that may use the given number of cores.
func NewOverlapFS(fs vfs.FS, cores int) *OverlapFS {
	// Pebble implements Prefetch only on Linux.
	return newOverlapFS(fs, cores, runtime.GOOS == "linux")
}

func newOverlapFS(fs vfs.FS, cores int, canPrefetch bool) *OverlapFS {
	overlap := &OverlapFS{FS: fs}
	if canPrefetch {
		overlap.blocking = make(chan struct{}, max(cores, blockingMin))
	}
	return overlap
}

// Unwrap implements vfs.FS.
func (fs *OverlapFS) Unwrap() vfs.FS { return fs.FS }

// Slow reports whether many of the latest random reads have waited for the disk.
func (fs *OverlapFS) Slow() bool {
	return fs.score.Load() >= scoreSlow && time.Since(*fs.waitedAt.Load()) < slowDuration
}

// record counts a timed read. Concurrent calls may lose a count.
func (fs *OverlapFS) record(began time.Time, bytes int) {
	score := fs.score.Load()
	switch {
	case time.Since(began) > waitThreshold+time.Duration(bytes):
		fs.waitedAt.Store(new(time.Now()))
		fs.score.Store(min(score+waitScore, 2*scoreSlow))
	case score > 0:
		fs.score.Store(score - 1)
	}
}

// Open implements vfs.FS.
func (fs *OverlapFS) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, options...)
	if err != nil || !slices.Contains(options, vfs.RandomReadsOption) {
		return f, err
	}
	return overlapFile{f, fs}, nil
}

type overlapFile struct {
	vfs.File
	fs *OverlapFS
}

func (f overlapFile) ReadAt(p []byte, offset int64) (int, error) {
	isSlow := f.fs.Slow()
	switch {
	case isTimed(isSlow):
		// A timed read does not queue, because that would add to its time.
		defer f.fs.record(time.Now(), len(p))
	case isSlow && !isCached(f.Fd(), p, offset):
		_ = f.Prefetch(offset, int64(len(p))) // It is only a hint.
		runtime.Gosched()
		if f.fs.acquire() {
			defer f.fs.release()
		}
	}
	return f.File.ReadAt(p, offset)
}

// isTimed decides at random whether a read is timed.
func isTimed(isSlow bool) bool {
	if isSlow {
		return rand.N(timedEveryWhileSlow) == 0
	}
	return rand.N(timedEvery) == 0
}

// acquire waits for a turn to block, and reports whether it has got one. It gives up after queueTimeMax.
func (fs *OverlapFS) acquire() bool {
	if fs.blocking == nil {
		return false
	}
	select {
	case fs.blocking <- struct{}{}:
		return true
	case <-time.After(queueTimeMax):
		return false
	}
}

func (fs *OverlapFS) release() { <-fs.blocking }

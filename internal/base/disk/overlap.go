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
	// One of timedEvery reads is timed.
	timedEvery = 8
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
// While reads are slow, each one therefore asks the kernel for its data, yields, and only then waits. On systems without
// such a hint, reads overlap as far as the runtime starts threads for them.
type OverlapFS struct {
	vfs.FS
	score atomic.Int32
	// waitedAt is the time of the last timed read that has waited.
	waitedAt atomic.Pointer[time.Time]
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
	switch {
	case rand.N(timedEvery) == 0:
		// A timed read must not yield, because yielding takes long on a busy node.
		defer f.fs.record(time.Now(), len(p))
	case f.fs.Slow() && !isCached(f.Fd(), p, offset):
		_ = f.Prefetch(offset, int64(len(p))) // It is only a hint.
		runtime.Gosched()
	}
	return f.File.ReadAt(p, offset)
}

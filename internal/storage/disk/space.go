package disk

import (
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Level is how full a disk is. It is unrelated to feature levels. Nodes send this number to each other.
type Level uint32

const (
	// SpaceAmple means that there is space for new data.
	SpaceAmple Level = iota
	// SpaceLow means that only the reserve is left. It is for the log, flushes, compactions and
	// deletes.
	SpaceLow
	// SpaceExhausted means that the reserve is nearly used up too. The log accepts only small entries.
	SpaceExhausted
)

// These constants size the reserve. Data still arrives after the level becomes SpaceLow:
// proposals in progress, the flush of the write buffer, and compactions, which write before
// they delete.
const (
	reserveBytes = 512 << 20
	// The reserve is at most 1/reserveDivisor of the disk.
	reserveDivisor = 4
	// The level is SpaceExhausted if less than 1/exhaustedDivisor of the reserve is free.
	exhaustedDivisor = 4
)

// SpaceCheckInterval is how often a node checks the disk. In that time the fastest disks write less than
// the reserve.
const SpaceCheckInterval = 250 * time.Millisecond

// fullHold is how long the level stays SpaceExhausted after a write failed for lack of space, even if
// the file system reports free space. There may be a quota, or the file system may have run
// out of inodes.
const fullHold = 5 * time.Second

// ReserveBytes returns how many bytes of a disk of this size are reserved, that is, not available for
// new data.
func ReserveBytes(total uint64) uint64 { return min(reserveBytes, total/reserveDivisor) }

// levelOf returns the new level of a disk. It applies hysteresis, so that the level does
// not change with each file.
func levelOf(previous Level, free, total uint64) Level {
	lowThreshold := ReserveBytes(total)
	exhaustedThreshold := lowThreshold / exhaustedDivisor
	if previous >= SpaceLow {
		lowThreshold += lowThreshold / 8
	}
	if previous == SpaceExhausted {
		exhaustedThreshold += exhaustedThreshold / 2
	}
	switch {
	case free < exhaustedThreshold:
		return SpaceExhausted
	case free < lowThreshold:
		return SpaceLow
	}
	return SpaceAmple
}

// IsFull reports whether err means that the disk is full.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// Space watches the free space on the disk of a directory, and handles writes that find the
// disk full; see FS. It is safe for concurrent use.
type Space struct {
	fs  vfs.FS
	dir string
	log *slog.Logger

	level       atomic.Uint32
	free, total atomic.Uint64
	// failedWrites counts the writes that failed for lack of space.
	failedWrites atomic.Uint64
	// fullAt is when the last such write failed, or nil.
	fullAt atomic.Pointer[time.Time]

	mu     sync.Mutex // mu guards closed.
	closed bool
	// closing is closed by Close.
	closing chan struct{}
	// writesMayWait is true once writes may wait for space; see AllowWaiting.
	writesMayWait atomic.Bool
}

// NewSpace returns a Space for the disk of dir. The caller has to call Refresh regularly.
func NewSpace(fs vfs.FS, dir string, log *slog.Logger) *Space {
	s := &Space{fs: fs, dir: dir, log: log, closing: make(chan struct{})}
	s.Refresh(time.Now())
	return s
}

// Refresh reads the free space from the file system, and returns the level. If the file system
// does not report it, the level is SpaceAmple until a write fails for lack of space.
func (s *Space) Refresh(now time.Time) Level {
	before, level := s.Level(), SpaceAmple
	if usage, err := s.fs.GetDiskUsage(s.dir); err == nil {
		s.free.Store(usage.AvailBytes)
		s.total.Store(usage.TotalBytes)
		level = levelOf(before, usage.AvailBytes, usage.TotalBytes)
	}
	if fullAt := s.fullAt.Load(); fullAt != nil && now.Sub(*fullAt) < fullHold {
		level = SpaceExhausted
	}
	if s.level.Swap(uint32(level)) != uint32(level) {
		s.logLevel(level)
	}
	return level
}

func (s *Space) logLevel(level Level) {
	attrs := []any{"dir", s.dir, "free_bytes", s.free.Load(), "reserve_bytes", ReserveBytes(s.total.Load())}
	switch level {
	case SpaceAmple:
		s.log.Info("the disk has enough free space again", attrs...)
	case SpaceLow:
		s.log.Warn("the disk is nearly full: the node refuses new data, reads and deletes still work. Delete data or free disk space", attrs...)
	case SpaceExhausted:
		s.log.Error("the disk is full: delete data or free disk space", attrs...)
	}
}

// Level returns the level that was last determined.
func (s *Space) Level() Level { return Level(s.level.Load()) }

// Free returns how many bytes were free at the last Refresh, and the size of the reserve. Both
// are 0 if the file system does not report them.
func (s *Space) Free() (free, reserve uint64) { return s.free.Load(), ReserveBytes(s.total.Load()) }

// Size returns how many bytes were free at the last Refresh, and how many the disk has. Both
// are 0 if the file system does not report them.
func (s *Space) Size() (free, total uint64) { return s.free.Load(), s.total.Load() }

// FailedWrites returns how many writes have failed for lack of space.
func (s *Space) FailedWrites() uint64 { return s.failedWrites.Load() }

// AllowWaiting must be called when the stores are open. From then on writes wait for space.
// Before that they fail, so that the start fails too.
func (s *Space) AllowWaiting() { s.writesMayWait.Store(true) }

// Close ends all waits. From now on, writes fail if the disk is full.
func (s *Space) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.closed = true
		close(s.closing)
	}
}

// noteFull counts a write that failed for lack of space.
func (s *Space) noteFull(err error) {
	s.failedWrites.Add(1)
	now := time.Now()
	s.fullAt.Store(&now)
	if s.level.Swap(uint32(SpaceExhausted)) != uint32(SpaceExhausted) {
		s.log.Error("the disk is full, a write waits for room: delete data or free disk space", "err", err)
	}
}

// wait waits for d. It returns false if writes must not wait for space.
func (s *Space) wait(d time.Duration) bool {
	if !s.writesMayWait.Load() {
		return false
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-s.closing:
		return false
	}
}

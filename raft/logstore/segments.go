package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// segmentsDir is the directory of the segments.
const segmentsDir = "segments"

const (
	// freeMax is the number of free files that are kept for reuse. Many files
	// become free at once when the state store flushes, because the logs can then
	// be compacted. freeMax files hold about as much as is written between two
	// flushes.
	freeMax = 16
	// freeMaxFull replaces freeMax while the disk is nearly full; see
	// Store.SpareRoom.
	freeMaxFull = 1
)

// segments manages the files of the log. After Open, only the writer uses it.
type segments struct {
	fs  vfs.FS
	dir string
	// maxSize is the full size of a segment, Options.SegmentBytes.
	maxSize int64

	// used lists the segments in log order. The last one is the active segment.
	used []*segment
	// free lists the files that hold no valid entries.
	free []*segment
	// highest is the highest segment number ever used.
	highest uint64
	// nextSize is the size of the next new file.
	nextSize int64
	// lastFileNumber is the highest number in a file name.
	lastFileNumber int
	preallocator   *preallocator
	// spareRequested is true if a file has been requested from the preallocator and not yet taken.
	spareRequested bool
	// freeMax is the current limit on free files: the constant freeMax, or freeMaxFull.
	freeMax int
}

// openSegments opens all files of the directory. It creates the directory if
// necessary.
func openSegments(fs vfs.FS, dir string, maxSize int64) (*segments, error) {
	if err := disk.MakeDir(fs, dir); err != nil {
		return nil, err
	}
	names, err := fs.List(dir)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", dir, err)
	}
	slices.Sort(names)
	s := &segments{fs: fs, dir: dir, maxSize: maxSize, nextSize: min(segmentBytesMin, maxSize), preallocator: newPreallocator(fs), freeMax: freeMax}
	var opened []*segment
	for _, name := range names {
		var n int
		if _, err := fmt.Sscanf(name, "%d.log", &n); err != nil || !strings.HasSuffix(name, ".log") {
			// The file is not a segment.
			continue
		}
		s.lastFileNumber = max(s.lastFileNumber, n)
		seg, err := openSegment(fs, fs.PathJoin(dir, name))
		if err != nil {
			return nil, errors.Join(err, closeFiles(opened))
		}
		opened = append(opened, seg)
		s.highest = max(s.highest, seg.header.number)
	}
	s.used, s.free = splitChain(opened)
	return s, nil
}

// splitChain returns the chain of segments that ends with the newest one. All other
// files are free.
func splitChain(files []*segment) (used, free []*segment) {
	byNumber := make(map[uint64]*segment, len(files))
	newest := uint64(0)
	for _, seg := range files {
		if seg.header.number != 0 {
			byNumber[seg.header.number] = seg
			newest = max(newest, seg.header.number)
		}
	}
	for seg := byNumber[newest]; seg != nil; seg = byNumber[seg.header.prevSegment] {
		used = append(used, seg)
		delete(byNumber, seg.header.number)
	}
	slices.Reverse(used)
	for _, seg := range files {
		if !slices.Contains(used, seg) {
			free = append(free, seg)
		}
	}
	return used, free
}

// lastSyncedFrame returns the number of the last frame before the active segment. That frame is known to be durable,
// because a segment gets its header only after the previous segment has been synced.
func (s *segments) lastSyncedFrame() uint64 {
	if len(s.used) == 0 {
		return 0
	}
	return s.active().header.prevLastFrame
}

// rewriteUnsynced rewrites and syncs the frames after frame number lastSynced, all of which are in the newest segment.
// If an earlier process failed to sync them, they may exist only in the page cache.
func (s *segments) rewriteUnsynced(lastSynced uint64) error {
	if err := disk.SyncDir(s.fs, s.dir); err != nil || len(s.used) == 0 {
		return err
	}
	seg := s.active()
	startOffset, frames := int64(0), seg.frames()
	for {
		seq, _, _, ok, err := frames.read()
		if err != nil {
			return fmt.Errorf("%s: %w", seg.name, err)
		}
		if !ok {
			break
		}
		if seq <= lastSynced {
			startOffset = frames.offset
		}
	}
	if startOffset == frames.offset {
		return nil
	}
	if err := disk.RewriteAndSync(seg.file, startOffset, frames.offset); err != nil {
		return fmt.Errorf("%s: %w", seg.name, err)
	}
	return nil
}

func (s *segments) active() *segment { return s.used[len(s.used)-1] }

// nextNumber returns the number for a new segment.
func (s *segments) nextNumber() uint64 {
	s.highest++
	return s.highest
}

// discard frees the segments after the first n.
func (s *segments) discard(n int) {
	s.free = append(s.free, s.used[n:]...)
	s.used = s.used[:n:n]
}

// bytes returns the size of all used files, and the size of the valid entries in
// them.
func (s *segments) bytes() (size, live int64) {
	for _, seg := range s.used {
		size += seg.size
		live += seg.liveBytes
	}
	return size, live
}

// next returns a file for the next segment: a free one, or a new one. It stops waiting for the preallocator if the
// channel failed is closed.
func (s *segments) next(failed <-chan struct{}) (*segment, error) {
	for i, seg := range s.free {
		if s.reusable(seg) {
			s.free = slices.Delete(s.free, i, i+1)
			return seg, nil
		}
	}
	defer func() { s.nextSize = min(s.nextSize*segmentGrowth, s.maxSize) }()
	if s.spareRequested {
		s.spareRequested = false
		return s.preallocator.take(failed)
	}
	return makeSegment(s.fs, s.newName(), s.nextSize, func(time.Duration) error { return nil })
}

// reusable reports whether a free file may become the next segment. The small files from the start of the log are not
// reused, because each switch to a new segment costs a sync.
func (s *segments) reusable(seg *segment) bool {
	return !seg.damaged.Load() && seg.size >= s.nextSize/segmentGrowth
}

// exists reports whether the file of a segment has not been deleted.
func (s *segments) exists(seg *segment) bool {
	return slices.Contains(s.used, seg) || slices.Contains(s.free, seg)
}

// prepare requests a new file for the next segment, unless a free one can be reused.
func (s *segments) prepare() {
	if s.spareRequested || slices.ContainsFunc(s.free, s.reusable) {
		return
	}
	s.spareRequested = true
	s.preallocator.request(s.newName(), s.nextSize)
}

// afterWrite is called after each write. Once the active segment is half full, it speeds up the creation of the next file.
func (s *segments) afterWrite() {
	if seg := s.active(); seg.end >= seg.size/2 {
		s.preallocator.expedite()
	}
}

func (s *segments) newName() string {
	s.lastFileNumber++
	return s.fs.PathJoin(s.dir, fmt.Sprintf("%06d.log", s.lastFileNumber))
}

// retire frees the oldest segments without valid entries. The writes that made
// their entries obsolete must be durable, because the files may now be
// overwritten.
func (s *segments) retire() error {
	for len(s.used) > 1 && s.used[0].liveBytes == 0 && s.used[0].readers.Load() == 0 {
		s.free = append(s.free, s.used[0])
		s.used[0] = nil
		s.used = s.used[1:]
	}
	if err := s.removeDamaged(); err != nil {
		return err
	}
	return s.removeSurplus()
}

// removeDamaged durably deletes the free files that are damaged.
func (s *segments) removeDamaged() error {
	for i, seg := range slices.Backward(s.free) {
		if !seg.damaged.Load() {
			continue
		}
		s.free = slices.Delete(s.free, i, i+1)
		if err := errors.Join(s.remove(seg), disk.SyncDir(s.fs, s.dir)); err != nil {
			return err
		}
	}
	return nil
}

func (s *segments) remove(seg *segment) error {
	if err := errors.Join(seg.file.Close(), s.fs.Remove(seg.name)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove %s: %w", seg.name, err)
	}
	return nil
}

// removeSurplus deletes the free files that a large frame has made oversized.
// Of the other free files, it keeps only the largest ones, at most s.freeMax.
func (s *segments) removeSurplus() error {
	isOversized := func(seg *segment) bool { return seg.size > 2*s.maxSize }
	if len(s.free) <= s.freeMax && !slices.ContainsFunc(s.free, isOversized) {
		return nil
	}
	slices.SortStableFunc(s.free, func(a, b *segment) int { return cmp.Compare(b.size, a.size) })
	keepFrom := 0
	for keepFrom < len(s.free) && isOversized(s.free[keepFrom]) {
		keepFrom++
	}
	keepTo := min(keepFrom+s.freeMax, len(s.free))
	for _, seg := range slices.Concat(s.free[:keepFrom], s.free[keepTo:]) {
		if err := s.remove(seg); err != nil {
			return err
		}
	}
	s.free = slices.Clone(s.free[keepFrom:keepTo])
	return nil
}

func (s *segments) close() error {
	return errors.Join(closeFiles(s.used), closeFiles(s.free))
}

func closeFiles(all []*segment) error {
	var errs []error
	for _, seg := range all {
		errs = append(errs, seg.file.Close())
	}
	return errors.Join(errs...)
}

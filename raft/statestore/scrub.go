package statestore

import (
	"cmp"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
)

const (
	// scrubName is the file with the scrubPosition.
	scrubName = "SCRUB"
	// scrubFirstPause leaves the disk to a node that has just started.
	scrubFirstPause = time.Minute
	// scrubPauseMax limits the pause after a file, so that a small store is read more often.
	scrubPauseMax = time.Hour
	// Within a file, the scrubber rests for scrubRest after each scrubStepBytes. That is at most 20 MiB/s.
	scrubStepBytes = 1 << 20
	scrubRest      = 50 * time.Millisecond
	// scrubSaveWait is how long Close waits for a write of the position, which a full disk can block.
	scrubSaveWait = 2 * time.Second
)

// scrubPosition says that the current pass has read the files through number done, and ends with number last. Without
// that limit, new files could keep a pass from ever returning to the old ones.
type scrubPosition struct{ done, last uint64 }

// scrubber reads all tables in the background, so that damage is found while other replicas are still whole.
type scrubber struct {
	engine *pebbleEngine
	every  time.Duration
	at     scrubPosition
	// beyondRepair has the paths for Store.DamagedFiles. The slice is never changed.
	beyondRepair atomic.Pointer[[]string]
}

// DamagedFiles lists the files in which the background check has found damage that no snapshot can repair. The
// store stops if a read needs the damaged block. The list begins empty after each Open.
func (s *Store) DamagedFiles() []string {
	if e, ok := s.engine.(*pebbleEngine); ok {
		return e.scrubber.damagedFiles()
	}
	return nil
}

// damagedFiles returns a copy of beyondRepair, without the files that have been deleted.
func (s *scrubber) damagedFiles() []string {
	paths := s.beyondRepair.Load()
	if paths == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(*paths), func(path string) bool {
		_, err := s.engine.fs.Stat(path)
		return isNotExist(err)
	})
}

func (s *scrubber) loop() {
	e := s.engine
	if s.every <= 0 {
		return
	}
	s.load()
	for pause := scrubFirstPause; e.rest(pause) && e.stop.Err() == nil; {
		if e.contains() {
			pause = s.step()
		}
	}
}

// step checks the next file. It returns the pause that makes a pass take about s.every.
func (s *scrubber) step() time.Duration {
	e := s.engine
	levels, err := e.db.SSTables()
	tables := slices.Concat(levels...)
	if err != nil || len(tables) == 0 {
		return scrubPauseMax
	}
	s.at = s.at.next(tables)
	var read, total uint64
	var beyondRepair bool
	var path string
	for _, t := range tables {
		total += t.Size
		if fileNumber(t) == s.at.done {
			read += t.Size
			path = e.fs.PathJoin(e.damage.dir, "pebble", fileName(t))
			beyondRepair = s.check(t, path) || beyondRepair
		}
	}
	paths := slices.DeleteFunc(s.damagedFiles(), func(p string) bool { return p == path })
	if beyondRepair {
		paths = append(paths, path)
	}
	s.beyondRepair.Store(&paths)
	s.save()
	share := float64(read) / float64(max(total, 1))
	return min(max(time.Duration(share*float64(s.every)), scrubRest), scrubPauseMax)
}

func fileNumber(t pebble.SSTableInfo) uint64 { return uint64(t.BackingSSTNum) }

// next returns the position after one more file. It sorts tables, which must not be empty.
func (p scrubPosition) next(tables []pebble.SSTableInfo) scrubPosition {
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int { return cmp.Compare(fileNumber(a), fileNumber(b)) })
	for _, t := range tables {
		if n := fileNumber(t); p.done < n && n <= p.last {
			return scrubPosition{done: n, last: p.last}
		}
	}
	return scrubPosition{done: fileNumber(tables[0]), last: fileNumber(tables[len(tables)-1])}
}

// check reads a table, and marks the replicas that are damaged. Other damage does not stop the store, because
// no request has needed the block so far.
func (s *scrubber) check(t pebble.SSTableInfo, path string) (beyondRepair bool) {
	e := s.engine
	cause := s.read(t, path)
	if !IsDamage(cause) {
		if cause != nil && !isNotExist(cause) && !e.isClosing() {
			e.damage.log.Warn("could not check a file for damage", "file", path, "err", cause.Error())
		}
		return false
	}
	info := pebble.DataCorruptionInfo{Path: path, Details: cause}
	info.Bounds.Start, info.Bounds.End.Key = t.Smallest.UserKey, t.Largest.UserKey
	err := e.damage.inTurn(func() error { return e.markOwners(info) })
	if err != nil {
		e.damage.log.Error("a file is damaged and cannot be repaired", "file", path, "why", err, "err", cause.Error())
	}
	return err != nil
}

func (s *scrubber) read(t pebble.SSTableInfo, path string) error {
	reader, err := s.engine.openTable(path, func(f vfs.File) vfs.File {
		dropCachedPages(f)
		return &scrubbedFile{File: f, engine: s.engine}
	})
	if err != nil {
		return err
	}
	defer reader.Close()
	if t.Virtual { // The rest of the file may have damage that was repaired long ago.
		_, err := readKeys(reader, t.Smallest.UserKey, endOf(t))
		return err
	}
	return reader.ValidateBlockChecksums()
}

// scrubbedFile paces reads, and ends them when the store closes.
type scrubbedFile struct {
	vfs.File
	engine   *pebbleEngine
	unrested int
}

func (f *scrubbedFile) ReadAt(p []byte, at int64) (int, error) {
	for f.unrested += len(p); f.unrested >= scrubStepBytes; f.unrested -= scrubStepBytes {
		if !f.engine.rest(scrubRest) {
			return 0, ErrClosed
		}
	}
	return f.File.ReadAt(p, at)
}

// load reads the position. If that fails, a new pass begins.
func (s *scrubber) load() {
	e := s.engine
	if f, err := e.fs.Open(e.fs.PathJoin(e.damage.dir, scrubName)); err == nil {
		_, _ = fmt.Fscan(f, &s.at.done, &s.at.last)
		_ = f.Close()
	}
}

func (s *scrubber) save() {
	e := s.engine
	if e.isClosing() {
		return // The file may not have been read to its end.
	}
	text, saved := fmt.Appendln(nil, s.at.done, s.at.last), make(chan struct{})
	go func() {
		defer close(saved)
		if err := disk.WriteFile(e.fs, e.fs.PathJoin(e.damage.dir, scrubName), text); err != nil {
			e.damage.log.Warn("could not store how far the files have been checked", "err", err)
		}
	}()
	select {
	case <-saved:
	case <-e.closing:
		select {
		case <-saved:
		case <-time.After(scrubSaveWait):
		}
	}
}

package statestore

import (
	"errors"
	"fmt"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

const (
	// retryPause slows down background work that keeps failing, because Pebble repeats it at once.
	retryPause = 250 * time.Millisecond
	// For a compaction, the pause grows with each failure up to retryPauseMax, because each
	// attempt writes files.
	retryPauseMax = 8 * time.Second
	// After handling reports, locateLoop sleeps for locatePauseFactor times as long as that
	// took, up to locatePauseMax.
	locatePauseFactor = 10
	locatePauseMax    = time.Second
	// cutDepth is the depth of level 0, in overlapping files, at which the store cuts out damage that makes compactions
	// fail. Pebble stops all writes at a depth of 200, and reads become slow long before.
	cutDepth = 32
)

var errExciseUnreadable = errors.New("cannot read the block next to a range that is being replaced")

// report describes how Pebble has encountered damage in a file.
type report struct {
	// isNew is true if a block has failed that was not yet known to be damaged.
	isNew bool
	// inCompaction is true if a compaction has failed.
	inCompaction bool
}

// reports holds the reports that wait for locateLoop, at most one for each file.
type reports struct {
	// added wakes locateLoop.
	added chan struct{}
	// compactionsBlocked is true while there is damage on which a compaction has failed.
	compactionsBlocked atomic.Bool
	// failures counts the compactions that have failed since compactionsBlocked was last false.
	failures atomic.Int64

	// mu guards byFile.
	mu     sync.Mutex
	byFile map[uint64]report
}

func (r *reports) add(file uint64, cause error, inCompaction bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byFile == nil {
		r.byFile = make(map[uint64]report)
	}
	previous := r.byFile[file]
	r.byFile[file] = report{isNew: previous.isNew || !errors.Is(cause, errKnownDamage), inCompaction: previous.inCompaction || inCompaction}
	signal(r.added)
}

func (r *reports) take() map[uint64]report {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := r.byFile
	r.byFile = nil
	return all
}

// signal sends on a channel of capacity 1, unless a signal is already pending. It never blocks.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// calledBy reports whether a function of Pebble is on the stack. Pebble's events do not say
// which operation found the damage, but that decides which locks are held and what happens
// next.
func calledBy(name string) bool {
	var stack [128]uintptr
	frames := runtime.CallersFrames(stack[:runtime.Callers(2, stack[:])])
	for {
		frame, hasMore := frames.Next()
		found := strings.HasSuffix(frame.Function, "."+name) && strings.Contains(frame.Function, "/pebble/v2")
		if found || !hasMore {
			return found
		}
	}
}

// failedFile matches the file number in the error message for a damaged block.
var failedFile = regexp.MustCompile(`file (\d{6,})`)

// reportError reports damage that Pebble has found while estimating a size. Pebble sends no
// event in that case.
func (e *pebbleEngine) reportError(err error) {
	if !IsDamage(err) || !e.survivesDamage() {
		return
	}
	if match := failedFile.FindStringSubmatch(err.Error()); match != nil {
		file, _ := strconv.ParseUint(match[1], 10, 64)
		e.damage.reports.add(file, err, false /* inCompaction */)
	}
}

// listenForDamage changes the listener l, which would stop the store on any damage, so that it reports damaged tables
// to locateLoop instead.
func (e *pebbleEngine) listenForDamage(l *pebble.EventListener) {
	original := *l
	l.DataCorruption = func(info pebble.DataCorruptionInfo) {
		if calledBy("determineLeftTableBounds") || calledBy("determineRightTableBounds") {
			// The excise must not continue; see widen. If the store survives damage, this
			// block was readable a moment ago.
			e.halt(fmt.Errorf("stored data is damaged: %s: %w: %w", info.Path, errExciseUnreadable, info.Details))
		}
		file, isTable := tableNumberIn(e.fs, info.Path)
		if !isTable || !e.survivesDamage() {
			original.DataCorruption(info)
			return
		}
		inCompaction := calledBy("(*DB).compactAndWrite")
		e.damage.reports.add(file, info.Details, inCompaction)
		if inCompaction {
			// Delay Pebble's retry here. BackgroundError must not sleep, because a compaction calls it under Pebble's lock.
			e.sleep(min(retryPause*time.Duration(e.damage.reports.failures.Add(1)), retryPauseMax))
		}
	}
	l.BackgroundError = func(err error) {
		if !IsDamage(err) || !e.survivesDamage() || e.stop.Err() != nil {
			original.BackgroundError(err)
		} else if calledBy("(*DB).collectTableStats") {
			e.reportError(err)
			e.sleep(retryPause)
		}
	}
	l.WriteStallBegin = func(info pebble.WriteStallBeginInfo) {
		if strings.Contains(info.Reason, "L0") && e.damage.reports.compactionsBlocked.Load() {
			e.stop.Fail(errors.New("stored data is damaged, could not be cut out, and has blocked compactions for so long that no replica can write"))
		}
	}
}

// locateLoop handles the reports until the store closes.
func (e *pebbleEngine) locateLoop() {
	blockingFiles := make(map[uint64]bool) // These files have failed a compaction.
	runLocked := func(work func() error) { e.tryOrWarn(func() error { return e.damage.withRepairLock(work) }) }
	e.onEach(e.damage.reports.added, func() {
		start := time.Now()
		for file, r := range e.damage.reports.take() {
			if r.inCompaction {
				blockingFiles[file] = true
			}
			if r.isNew {
				runLocked(func() error { return e.examine(file) })
			} else {
				runLocked(e.updateMarks) // A new replica may lie within a damaged block.
			}
		}
		for file := range blockingFiles {
			runLocked(func() error { return e.cutIfUrgent(file) })
			if len(e.damage.damageMap.Load().files[file].spans) == 0 {
				delete(blockingFiles, file)
			}
		}
		e.damage.reports.compactionsBlocked.Store(len(blockingFiles) > 0)
		if len(blockingFiles) == 0 {
			e.damage.reports.failures.Store(0)
		}
		e.sleep(min(locatePauseFactor*time.Since(start), locatePauseMax))
	})
}

// flushEnded makes locateLoop check the depth of level 0. Reports alone are not enough:
// Pebble avoids a failed range for minutes, and reports no damage meanwhile.
func (r *reports) flushEnded() {
	if r.compactionsBlocked.Load() {
		signal(r.added)
	}
}

func (e *pebbleEngine) cutIfUrgent(file uint64) error {
	if e.db.Metrics().Levels[0].Sublevels < cutDepth {
		return nil
	}
	return e.cutFile(file)
}

// cutFile turns the damage of a file into holes, so that compactions work again. The caller holds repairLock.
func (e *pebbleEngine) cutFile(file uint64) error {
	for {
		damaged := e.damage.damageMap.Load().files[file].spans
		if len(damaged) == 0 {
			return e.updateMarks()
		}
		e.damage.log.Warn("cutting damage out of a file, because it blocks compactions", "file", e.tablePath(file))
		if err := e.cutOut(damaged[0], span.Span{}, e.ingestOver); err != nil {
			return fmt.Errorf("cut damage out of %s: %w", e.tablePath(file), err)
		}
		if err := e.changeMap(func(*damageMap) {}); err != nil {
			return err
		}
	}
}

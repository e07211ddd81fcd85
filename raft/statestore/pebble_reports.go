package statestore

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

const (
	// After handling reports, locateLoop sleeps for locatePauseFactor times as long as that
	// took, up to locatePauseMax.
	locatePauseFactor = 10
	locatePauseMax    = time.Second
	// cutDepth is the depth of level 0, in overlapping files, at which the store cuts out damage that makes compactions
	// fail. Pebble stops all writes at a depth of 200, and reads become slow long before.
	cutDepth = 32
)

// report says that Pebble has hit corruption in a file. Pebble's callbacks must not block, so they only queue a report.
// locateLoop then finds the unreadable keys, and cuts them out of the file if they block compactions for too long.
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
	r.byFile[file] = report{isNew: previous.isNew || !errors.Is(cause, pebblefiles.ErrKnownDamage), inCompaction: previous.inCompaction || inCompaction}
	wakeup.Send(r.added)
}

func (r *reports) take() map[uint64]report {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := r.byFile
	r.byFile = nil
	return all
}

// flushEnded makes locateLoop check the depth of level 0. Reports alone are not enough:
// Pebble avoids a failed range for minutes, and reports no damage meanwhile.
func (r *reports) flushEnded() {
	if r.compactionsBlocked.Load() {
		wakeup.Send(r.added)
	}
}

// Report implements pebblefiles.DamageHandler.
func (c *containment) Report(file uint64, cause error) {
	c.reports.add(file, cause, false /* inCompaction */)
}

// ReportFailedCompaction implements pebblefiles.DamageHandler.
func (c *containment) ReportFailedCompaction(file uint64, cause error) (failures int64) {
	c.reports.add(file, cause, true /* inCompaction */)
	return c.reports.failures.Add(1)
}

// BlocksCompactions implements pebblefiles.DamageHandler.
func (c *containment) BlocksCompactions() bool { return c.reports.compactionsBlocked.Load() }

// locateLoop handles the reports until the store closes.
func (r *repairer) locateLoop() {
	runLocked := func(work func() error) { r.damage.tryOrWarn(func() error { return r.damage.withRepairLock(work) }) }
	r.life.onEach(r.damage.reports.added, func() {
		start := time.Now()
		for file, report := range r.damage.reports.take() {
			if report.inCompaction {
				r.blockingFiles[file] = true
			}
			if report.isNew {
				runLocked(func() error { return r.damage.examine(file) })
			} else {
				runLocked(r.damage.updateMarks) // A new replica may lie within a damaged block.
			}
		}
		for file := range r.blockingFiles {
			runLocked(func() error { return r.cutIfUrgent(file) })
			if len(r.damage.damageMap.Load().files[file].Spans) == 0 {
				delete(r.blockingFiles, file)
			}
		}
		r.damage.reports.compactionsBlocked.Store(len(r.blockingFiles) > 0)
		if len(r.blockingFiles) == 0 {
			r.damage.reports.failures.Store(0)
		}
		r.life.Sleep(min(locatePauseFactor*time.Since(start), locatePauseMax))
	})
}

func (r *repairer) cutIfUrgent(file uint64) error {
	if r.db.Metrics().Levels[0].Sublevels < cutDepth {
		return nil
	}
	return r.cutFile(file)
}

// cutFile excises the damaged ranges of a file and records them as lost (as holes), so that compactions work again. The
// caller holds repairLock.
func (r *repairer) cutFile(file uint64) error {
	for {
		damaged := r.damage.damageMap.Load().files[file].Spans
		if len(damaged) == 0 {
			return r.damage.updateMarks()
		}
		r.damage.log.Warn("cutting damage out of a file, because it blocks compactions", "file", r.files.TablePath(file))
		if err := r.exciser.cutOut(damaged[0], span.Span{}, r.exciser.ingestOver); err != nil {
			return fmt.Errorf("cut damage out of %s: %w", r.files.TablePath(file), err)
		}
		if err := r.damage.changeMap(func(*damageMap) {}); err != nil {
			return err
		}
	}
}

package pebblefiles

import (
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// retryPause slows down background work that keeps failing, because Pebble repeats it at once.
	retryPause = 250 * time.Millisecond
	// For a compaction, the pause grows with each failure up to retryPauseMax, because each
	// attempt writes files.
	retryPauseMax = 8 * time.Second
)

// ErrExciseUnreadable is part of the error with which the store stops if a block fails during an excise.
var ErrExciseUnreadable = errors.New("cannot read the block next to a range that is being replaced")

// Listener returns the event listener for Pebble's options. It reports damage, and stops the store after any other
// failure. It calls onFailedRewrite after the rewrite of a blob file has failed, which Pebble would repeat at once.
func (f *Files) Listener(onFailedRewrite func()) pebble.EventListener {
	l := stoppingListener(f.stop)
	f.listenForDamage(&l)
	f.listenForRewrites(&l, onFailedRewrite)
	return l
}

// listenForDamage changes the listener l, which would stop the store on any damage, so that it reports damaged tables
// to the DamageHandler instead.
func (f *Files) listenForDamage(l *pebble.EventListener) {
	original := *l
	l.DataCorruption = func(info pebble.DataCorruptionInfo) {
		if calledBy(exciseReadsLeft) || calledBy(exciseReadsRight) {
			// The excise must not continue; see DamageAtEnds. If the store survives damage, this
			// block was readable a moment ago.
			f.halt(fmt.Errorf("stored data is damaged: %s: %w: %w", info.Path, ErrExciseUnreadable, info.Details))
		}
		file, isTable := TableNumber(f.fs, info.Path)
		if !isTable || !f.damage.SurvivesDamage() {
			original.DataCorruption(info)
			return
		}
		if !calledBy(compaction) {
			f.damage.Report(file, info.Details)
			return
		}
		failures := f.damage.ReportFailedCompaction(file, info.Details)
		// Delay Pebble's retry here. BackgroundError must not sleep, because a compaction calls it under Pebble's lock.
		f.life.Sleep(min(retryPause*time.Duration(failures), retryPauseMax))
	}
	l.BackgroundError = func(err error) {
		if !IsDamage(err) || !f.damage.SurvivesDamage() || f.stop.Err() != nil {
			original.BackgroundError(err)
		} else if calledBy(tableStats) {
			f.reportError(err)
			f.life.Sleep(retryPause)
		}
	}
	l.WriteStallBegin = func(info pebble.WriteStallBeginInfo) {
		if isStalledByLevel0(info) && f.damage.BlocksCompactions() {
			f.stop.Fail(errors.New("stored data is damaged, could not be cut out, and has blocked compactions for so long that no replica can write"))
		}
	}
}

// reportError reports damage that Pebble has found while collecting the statistics of a table. Pebble sends no
// event in that case.
func (f *Files) reportError(err error) {
	if !IsDamage(err) || !f.damage.SurvivesDamage() {
		return
	}
	if file, ok := failedFileIn(err); ok {
		f.damage.Report(file, err)
	}
}

// reportDamage reports damage to the DamageHandler. If the store cannot survive damage, it stops
// the store instead.
func (f *Files) reportDamage(file uint64, path string, cause error) {
	if f.damage.SurvivesDamage() {
		f.damage.Report(file, cause)
	} else {
		f.stop.Fail(fmt.Errorf("stored data is damaged: %s: %w", path, cause))
	}
}

package statestore

import (
	"cmp"
	"context"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
)

// Large values are stored in blob files, and sstables only refer to them. Pebble frees the space of dead values by rewriting
// a blob file with only the values that the tables list. After a range is cut out of a table (an excise), its list still
// includes the removed values. A rewrite would free nothing and repeat forever, so the store compacts such tables first.

const (
	// garbagePause is the time from an excise or a failed rewrite to the next attempt.
	garbagePause = 10 * time.Second
	// reclaimPoll is how often Reclaim checks whether the rewrites have ended.
	reclaimPoll = 50 * time.Millisecond
	// reclaimWaitMax limits how long Reclaim waits for rewrites. They may be stuck behind a
	// compaction that lacks disk space.
	reclaimWaitMax = 10 * time.Second
)

// blobCollector frees the space of dead values in blob files.
type blobCollector struct {
	db         *pebble.DB
	files      *pebblefiles.Files
	damage     *containment
	compactor  *compactor
	life       *lifetime
	separation *separation
}

// run compacts the tables that keep Pebble from rewriting blob files, until the store closes.
func (c *blobCollector) run() {
	c.life.onEach(c.separation.due, func() {
		if !c.separation.level.allowsBlobs.Load() || !c.life.Sleep(garbagePause) || c.life.stop.Err() != nil {
			return
		}
		if c.life.stop.Try(func() error { return c.resumeRewrites(c.life.isClosing) }) != nil {
			wakeup.Send(c.separation.due) // The disk is full or a table is damaged, which has been reported.
		}
	})
}

// resumeRewrites compacts the tables that have separated values and from which a range was cut out. It then
// lets Pebble rewrite blob files again. It gives up if shouldStop returns true.
func (c *blobCollector) resumeRewrites(shouldStop func() bool) (err error) {
	for _, t := range c.files.Tables() {
		switch {
		case !t.Virtual || len(t.GetBlobReferenceFiles()) == 0:
		case shouldStop():
			return context.Canceled
		case c.damage.unreadable().Overlaps(pebblefiles.Bounds(t)):
			err = pebblefiles.ErrKnownDamage
		default:
			err = cmp.Or(c.compactor.rewriteTable(t), err)
		}
	}
	c.separation.mayRewrite.Store(true)
	if c.hasGarbage() {
		return cmp.Or(flushMemTables(c.db, c.life.closing), err) // Pebble looks for work after each flush.
	}
	return err
}

// hasGarbage reports whether the share of dead values in the blob files is above the target of Reclaim.
func (c *blobCollector) hasGarbage() bool { return garbageShare(c.db.Metrics()) > garbageMaxReclaiming }

// garbageShare returns the share of dead values in all blob files.
func garbageShare(m *pebble.Metrics) float64 {
	allBytes, liveBytes := float64(m.BlobFiles.ValueSize), float64(m.BlobFiles.ReferencedValueSize)
	return max(allBytes-liveBytes, 0) / max(allBytes, 1)
}

// reclaim makes Pebble rewrite blob files until few dead values are left, a rewrite
// fails, or shouldStop returns true.
func (c *blobCollector) reclaim(shouldStop func() bool) {
	if shouldStop() {
		return
	}
	s := c.separation
	s.reclaiming.Store(true)
	defer s.reclaiming.Store(false)
	_ = c.life.stop.Try(func() error {
		_ = c.resumeRewrites(shouldStop) // The method run repeats what has failed.
		for range int(reclaimWaitMax / reclaimPoll) {
			if !s.mayRewrite.Load() || shouldStop() || !c.hasGarbage() || !c.life.Sleep(reclaimPoll) {
				break
			}
		}
		return nil
	})
}

package statestore

import (
	"maps"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

const (
	// deadPause is the shortest pause before a round of the collector. A table is examined only if it has lasted that
	// long, so the collector leaves alone what Pebble's own compactions are about to merge.
	deadPause = 15 * time.Second
	// The pause is also at least deadPauseFactor times as long as the last round.
	deadPauseFactor = 3
	// deadRoundMax is the time after which a round begins no further work.
	deadRoundMax = 10 * time.Second
	// deadRetryPause is the pause after a compaction has failed, which Pebble has reported.
	deadRetryPause = 5 * time.Minute
	// estimatesPerRound limits how many tables a round examines.
	estimatesPerRound = 32
)

// deadCollector frees disk space by compacting the sstables that consist largely of dead records: those that were deleted or
// overwritten. Pebble compacts only when levels grow, and ignores the size of values in blob files, so a store with few new
// writes would keep them for ever. The collector works from the files alone, and so continues after a restart. It runs no
// timer once nothing is left to do.
//
// It samples the tables, because a write does not read the record that it replaces, and Pebble's own estimates know
// nothing of overwrites. A sample can miss a few large dead values among very many small records.
type deadCollector struct {
	fs        vfs.FS
	files     *pebblefiles.Files
	damage    *containment
	compactor *compactor
	gauges    *gauges
	life      *lifetime
	// changed signals that the tables have changed.
	changed chan struct{}

	// causedBy has an entry for each table of the last round, with the dead bytes that it causes. The entry is nil until
	// the table is examined. Only run uses the map.
	causedBy map[pebble.TableNum]deadBytes
}

func (c *deadCollector) wake() { wakeup.Send(c.changed) }

// run works until the store closes.
func (c *deadCollector) run() {
	pause := deadPause
	c.wake()
	c.life.onEach(c.changed, func() {
		if !c.life.Sleep(pause) || c.life.stop.Err() != nil {
			return
		}
		began := time.Now()
		err := c.life.stop.Try(func() error { return c.round(began.Add(deadRoundMax)) })
		pause = max(deadPause, deadPauseFactor*time.Since(began))
		if err != nil {
			pause = deadRetryPause
			c.wake()
		}
	})
}

// round updates the estimates, and compacts. Each compaction wakes the collector again.
func (c *deadCollector) round(deadline time.Time) error {
	if c.gauges.writeRate.Load() != 0 {
		c.wake() // Pebble's own compactions are behind.
		return nil
	}
	mustEnd := func() bool { return c.life.isClosing() || time.Now().After(deadline) }
	levels := c.files.Levels()
	if len(levels) == 0 {
		return nil
	}
	tables := slices.Concat(levels...)
	dead := c.estimate(tables, len(tables)-len(levels[len(levels)-1]), mustEnd)
	cutBytes := c.cutBytes(tables)
	for table, bytes := range cutBytes {
		dead[table] += bytes
	}
	for _, t := range planDead(levels, dead) {
		var err error
		switch {
		case mustEnd():
			c.wake()
			return nil
		case !c.files.HasTable(t.SSTableInfo) || c.isNearDamage(t):
		case cutBytes[t.FileNum] > t.bytes/2:
			err = c.compactor.rewriteTable(t.SSTableInfo)
		default:
			err = c.compactor.compactSoon(t.span())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// isNearDamage reports whether a compaction of the table would probably fail. The repair will wake the collector.
func (c *deadCollector) isNearDamage(t deadTable) bool {
	return c.damage.unreadable().Overlaps(pebblefiles.Bounds(t.SSTableInfo))
}

// estimate examines some of the first upperCount tables, and returns the sum of all estimates. The tables are sorted
// from new to old. It wakes the collector if it leaves any for the next round.
func (c *deadCollector) estimate(tables []pebble.SSTableInfo, upperCount int, mustEnd func() bool) deadBytes {
	isLive := make(map[pebble.TableNum]bool, len(tables))
	for _, t := range tables {
		isLive[t.FileNum] = true
	}
	isGone := func(table pebble.TableNum) bool { return !isLive[table] }
	separated, _ := c.files.SeparatedSizes(span.All())
	estimator, budget := deadEstimator{read: c.files.ReadTable, separated: separated}, estimatesPerRound
	sum, causedBy := make(deadBytes), make(map[pebble.TableNum]deadBytes, upperCount)
	for i, t := range tables[:upperCount] {
		dead, hasLasted := c.causedBy[t.FileNum]
		if slices.ContainsFunc(slices.Collect(maps.Keys(dead)), isGone) {
			dead = nil
		}
		if dead == nil && hasLasted && budget > 0 && !mustEnd() {
			dead = estimator.estimate(t, tables[i+1:])
			budget--
		}
		if dead == nil {
			c.wake()
		}
		causedBy[t.FileNum] = dead
		for table, bytes := range dead {
			sum[table] += bytes
		}
	}
	c.causedBy = causedBy
	return sum
}

// cutBytes returns the bytes that were excised from files but still take space, shared among each file's virtual tables by
// size.
func (c *deadCollector) cutBytes(tables []pebble.SSTableInfo) deadBytes {
	byFile := make(map[uint64][]pebble.SSTableInfo)
	for _, t := range tables {
		if t.Virtual {
			byFile[pebblefiles.FileNumber(t)] = append(byFile[pebblefiles.FileNumber(t)], t)
		}
	}
	cut := make(deadBytes)
	for file, tables := range byFile {
		info, err := c.fs.Stat(c.files.TablePath(file))
		if err != nil {
			continue // A compaction has just removed it.
		}
		var liveBytes float64
		for _, t := range tables {
			liveBytes += float64(t.Size)
		}
		for _, t := range tables {
			cut[t.FileNum] = max(float64(info.Size())-liveBytes, 0) * float64(t.Size) / liveBytes
		}
	}
	return cut
}

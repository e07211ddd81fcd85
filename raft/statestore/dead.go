package statestore

import (
	"maps"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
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

// deadCollector compacts the tables that consist largely of dead records. Pebble compacts only when levels grow, and
// ignores the size of separated values, so a store with few new writes would keep them for ever. The collector works
// from the files alone, and so continues after a restart. It runs no timer once nothing is left to do.
type deadCollector struct {
	engine *pebbleEngine
	// changed signals that the tables have changed.
	changed chan struct{}

	// causedBy has an entry for each table of the last round, with the dead bytes that it causes. The entry is nil until
	// the table is examined. Only run uses the map.
	causedBy map[pebble.TableNum]deadBytes
}

func newDeadCollector(e *pebbleEngine) *deadCollector {
	return &deadCollector{engine: e, changed: make(chan struct{}, 1)}
}

func (c *deadCollector) wake() { signal(c.changed) }

// run works until the store closes.
func (c *deadCollector) run() {
	e, pause := c.engine, deadPause
	c.wake()
	e.onEach(c.changed, func() {
		if !e.sleep(pause) || e.stop.Err() != nil {
			return
		}
		began := time.Now()
		err := e.stop.Try(func() error { return c.round(began.Add(deadRoundMax)) })
		pause = max(deadPause, deadPauseFactor*time.Since(began))
		if err != nil {
			pause = deadRetryPause
			c.wake()
		}
	})
}

// round updates the estimates, and compacts. Each compaction wakes the collector again.
func (c *deadCollector) round(deadline time.Time) error {
	e := c.engine
	if e.gauges.writeRate.Load() != 0 {
		c.wake() // Pebble's own compactions are behind.
		return nil
	}
	mustEnd := func() bool { return e.isClosing() || time.Now().After(deadline) }
	levels := levelsOf(e.db)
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
		case !hasTable(e.db, t.SSTableInfo) || c.isNearDamage(t):
		case cutBytes[t.FileNum] > t.bytes/2:
			err = e.rewriteTable(t.SSTableInfo)
		default:
			err = e.compactSoon(t.span())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// isNearDamage reports whether a compaction of the table would probably fail. The repair will wake the collector.
func (c *deadCollector) isNearDamage(t deadTable) bool {
	return c.engine.unreadable().Overlaps(boundsOf(t.SSTableInfo))
}

// estimate examines some of the first upperCount tables, and returns the sum of all estimates. The tables are sorted
// from new to old. It wakes the collector if it leaves any for the next round.
func (c *deadCollector) estimate(tables []pebble.SSTableInfo, upperCount int, mustEnd func() bool) deadBytes {
	isLive := make(map[pebble.TableNum]bool, len(tables))
	for _, t := range tables {
		isLive[t.FileNum] = true
	}
	isGone := func(table pebble.TableNum) bool { return !isLive[table] }
	separated, _ := c.engine.separatedSizes(allKeys())
	estimator, budget := deadEstimator{read: c.engine.readTable, separated: separated}, estimatesPerRound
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

// cutBytes returns the parts of files that were cut out. The cut tables of a file share them by their sizes.
func (c *deadCollector) cutBytes(tables []pebble.SSTableInfo) deadBytes {
	byFile := make(map[uint64][]pebble.SSTableInfo)
	for _, t := range tables {
		if t.Virtual {
			byFile[fileNumber(t)] = append(byFile[fileNumber(t)], t)
		}
	}
	cut := make(deadBytes)
	for file, tables := range byFile {
		info, err := c.engine.fs.Stat(c.engine.tablePath(file))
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

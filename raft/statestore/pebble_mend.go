package statestore

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// The store checks after recheckFirst whether damage is still there. The pause between checks then doubles up to
// recheckMax.
const (
	recheckFirst = time.Minute
	recheckMax   = time.Hour
)

// compactWaitMax limits how long the rewrite of a file waits for its compaction.
const compactWaitMax = time.Minute

// mendLoop repairs the damage that needs no data from another replica. It runs no timer
// while there is no damage.
func (e *pebbleEngine) mendLoop() {
	var recheckDue <-chan time.Time
	pause := recheckFirst
	for e.stop.Err() == nil {
		select {
		case <-e.damage.damageFound:
			pause = recheckFirst
			e.tryOrWarn(e.mendFilters)
		case <-recheckDue:
			pause = min(2*pause, recheckMax)
			e.tryOrWarn(e.recheck)
		case <-e.closing:
			return
		}
		recheckDue = nil
		if len(e.damage.damageMap.Load().files)+len(e.damage.unlocated.list()) > 0 {
			recheckDue = time.After(pause)
		}
	}
}

// tryOrWarn runs background work and logs a failure. The work will be repeated later.
func (e *pebbleEngine) tryOrWarn(work func() error) {
	if err := e.stop.Try(work); err != nil && !e.isClosing() && e.stop.Err() == nil {
		e.damage.log.Warn("could not handle damaged data, and will try again", "err", err.Error())
	}
}

// mendFilters rewrites the damaged files that have lost no record, such as those with a damaged Bloom filter.
func (e *pebbleEngine) mendFilters() (err error) {
	for file, d := range e.damage.damageMap.Load().files {
		if d.inFilter && len(d.spans) == 0 {
			err = errors.Join(err, e.rewriteFile(file))
		}
	}
	return err
}

// recheck reads the damaged files again, because the fault may have been in memory or in a cable. If Pebble
// still has intact copies of the damaged blocks in its cache, recheck rewrites their file. Marks whose
// damage has gone are removed.
func (e *pebbleEngine) recheck() (err error) {
	files := slices.Collect(maps.Keys(e.damage.damageMap.Load().files))
	unlocated := e.damage.unlocated.list()
	for _, id := range unlocated {
		tables := e.tablesOver(spanOf(id))
		for _, t := range tables {
			files = append(files, fileNumber(t))
		}
		for _, f := range e.blobsOf(tables) {
			if _, err := e.scrubBlob(f.number, filecheck.Unmetered); err != nil {
				return err
			}
		}
	}
	slices.Sort(files)
	for _, file := range slices.Compact(files) {
		if err := e.damage.withRepairLock(func() error { return e.examine(file) }); err != nil {
			return err
		}
	}
	for _, id := range unlocated {
		e.damage.unlocated.remove(id)
	}
	isUnreadable := func(s span.Span) bool { return !e.scanLive(s, func(_, _ []byte) bool { return !e.isClosing() }) }
	for file, d := range e.damage.damageMap.Load().files {
		switch {
		case slices.ContainsFunc(d.spans, isUnreadable):
		case d.inBlob:
			err = errors.Join(err, e.rewriteValues(file, d.spans))
		default:
			err = errors.Join(err, e.rewriteFile(file))
		}
	}
	return errors.Join(err, e.damage.withRepairLock(e.updateMarks))
}

// rewriteFile compacts the tables of a damaged file.
func (e *pebbleEngine) rewriteFile(file uint64) error {
	for _, t := range e.tablesIn(file) {
		if err := e.rewriteTable(t); err != nil {
			return err
		}
	}
	return e.damage.withRepairLock(func() error { return e.examine(file) })
}

// rewriteTable compacts a table, if it is still live. If a table overlaps no other, a compaction would move
// it to the next level without rewriting it. To create an overlap, one of its keys is written again first.
func (e *pebbleEngine) rewriteTable(t pebble.SSTableInfo) error {
	key, isLive := t.Smallest.UserKey, false
	err := e.damage.withRepairLock(func() error {
		isLive = hasTable(e.db, t)
		if !isLive {
			return nil // The key's replica may have been destroyed.
		}
		return e.rewriteKey(key)
	})
	if err != nil || !isLive {
		return err
	}
	return e.compactSoon(span.Of(key, span.KeyAfter(key)))
}

// compactSoon compacts a span. Its wait is limited, because Pebble's own compactions have
// priority, and Pebble repeats a failing compaction until the damage is repaired.
func (e *pebbleEngine) compactSoon(s span.Span) error {
	ctx, cancel := context.WithTimeout(context.Background(), compactWaitMax)
	defer cancel()
	go func() {
		defer cancel()
		for e.sleep(time.Second) {
			if ctx.Err() != nil || e.damage.reports.compactionsBlocked.Load() {
				return
			}
		}
	}()
	return e.db.Compact(ctx, s.Lo, s.Hi, false /* parallelize */)
}

// rewriteKey writes the current value or the absence of a key to Pebble again. The caller holds repairLock.
func (e *pebbleEngine) rewriteKey(key []byte) error {
	b := e.buffers.forKey(key)
	b.commitMu.Lock()
	defer b.commitMu.Unlock()
	if err := b.drainLocked(); err != nil {
		return err
	}
	value, ok, err := b.get(key, nil)
	switch {
	case err != nil:
		return err
	case ok:
		return e.db.Set(key, value, pebble.NoSync)
	}
	return e.db.Delete(key, pebble.NoSync)
}

// rescueApplied writes the applied records in damaged spans again, if memory still has them. A replica that starts
// without its applied record may be unable to vote. The caller holds repairLock.
func (e *pebbleEngine) rescueApplied(damaged span.Set, owners []raft.ReplicaKey) error {
	anyRescued := false
	for _, id := range owners {
		if prefix := spanOf(id).Lo; damaged.Contains(prefix) && e.appliedInTables(prefix) == nil {
			anyRescued = e.rewriteKey(prefix) == nil || anyRescued
		}
	}
	if !anyRescued {
		return nil
	}
	_, err := e.db.AsyncFlush()
	return err
}

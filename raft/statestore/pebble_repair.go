package statestore

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// The store checks after recheckFirst whether damage is still there. The pause between checks then doubles up to
// recheckMax.
const (
	recheckFirst = time.Minute
	recheckMax   = time.Hour
)

// repairer handles the corruption in Pebble's files that needs no other replica. It finds the unreadable key ranges (spans),
// rewrites the files that have lost nothing, and cuts out the damage that blocks compactions. The damage map lists the spans
// of each file. A replica is unlocated if it is marked as damaged, but its unreadable spans are not known yet.
type repairer struct {
	db        *pebble.DB
	files     *pebblefiles.Files
	buffers   *buffers
	damage    *containment
	compactor *compactor
	exciser   *exciser
	life      *lifetime

	// blockingFiles has the files that have failed a compaction. Only locateLoop uses it.
	blockingFiles map[uint64]bool
}

// repairLoop repairs the damage that needs no data from another replica. It runs no timer
// while there is no damage.
func (r *repairer) repairLoop() {
	var recheckDue <-chan time.Time
	pause := recheckFirst
	for r.life.stop.Err() == nil {
		select {
		case <-r.damage.damageFound:
			pause = recheckFirst
			r.damage.tryOrWarn(r.repairFilters)
		case <-recheckDue:
			pause = min(2*pause, recheckMax)
			r.damage.tryOrWarn(r.recheck)
		case <-r.life.closing:
			return
		}
		recheckDue = nil
		if len(r.damage.damageMap.Load().files)+len(r.damage.unlocated.list()) > 0 {
			recheckDue = time.After(pause)
		}
	}
}

// repairFilters rewrites the damaged files that have lost no record, such as those with a damaged Bloom filter.
func (r *repairer) repairFilters() (err error) {
	for file, d := range r.damage.damageMap.Load().files {
		if d.InFilter && len(d.Spans) == 0 {
			err = errors.Join(err, r.rewriteFile(file))
		}
	}
	return err
}

// recheck reads the damaged files again, because the fault may have been in memory or in a cable. If Pebble
// still has intact copies of the damaged blocks in its cache, recheck rewrites their file. Marks whose
// damage has gone are removed.
func (r *repairer) recheck() (err error) {
	files := slices.Collect(maps.Keys(r.damage.damageMap.Load().files))
	unlocated := r.damage.unlocated.list()
	for _, id := range unlocated {
		tables := r.files.TablesOver(spanOf(id))
		for _, t := range tables {
			files = append(files, pebblefiles.FileNumber(t))
		}
		for _, f := range r.files.BlobsOf(tables) {
			if _, err := r.scrubBlob(f.Number, filecheck.Unmetered); err != nil {
				return err
			}
		}
	}
	slices.Sort(files)
	for _, file := range slices.Compact(files) {
		if err := r.damage.withRepairLock(func() error { return r.damage.examine(file) }); err != nil {
			return err
		}
	}
	for _, id := range unlocated {
		r.damage.unlocated.remove(id)
	}
	isUnreadable := func(s span.Span) bool {
		return !scanLive(r.db, s, func(_, _ []byte) bool { return !r.life.isClosing() })
	}
	for file, d := range r.damage.damageMap.Load().files {
		switch {
		case slices.ContainsFunc(d.Spans, isUnreadable):
		case d.InBlob:
			err = errors.Join(err, r.rewriteValues(file, d.Spans))
		default:
			err = errors.Join(err, r.rewriteFile(file))
		}
	}
	return errors.Join(err, r.damage.withRepairLock(r.damage.updateMarks))
}

// rewriteFile compacts the tables of a damaged file.
func (r *repairer) rewriteFile(file uint64) error {
	for _, t := range r.files.TablesIn(file) {
		if err := r.compactor.rewriteTable(t); err != nil {
			return err
		}
	}
	return r.damage.withRepairLock(func() error { return r.damage.examine(file) })
}

// rewriteValues repairs a damaged blob file if Pebble can still read all live keys in the damaged spans. That is the
// case if their values are cached or were overwritten.
func (r *repairer) rewriteValues(file uint64, damaged span.Set) error {
	for _, s := range damaged {
		keys := [][]byte{s.Lo}
		scanLive(r.db, s, func(key, _ []byte) bool {
			keys = append(keys, bytes.Clone(key))
			return len(keys) <= rangeKeysMax
		})
		for _, key := range slices.CompactFunc(keys, bytes.Equal) {
			err := r.damage.withRepairLock(func() error {
				if !r.damage.damageMap.Load().files[file].Spans.Contains(key) {
					return nil // The key's replica may have been destroyed.
				}
				return r.buffers.rewriteKey(key)
			})
			if err := errors.Join(err, r.life.ClosedErr()); err != nil {
				return err
			}
		}
	}
	for _, s := range damaged {
		if err := r.compactor.compactSoon(s); err != nil {
			return err
		}
	}
	return r.damage.withRepairLock(func() error { return r.damage.examine(file) })
}

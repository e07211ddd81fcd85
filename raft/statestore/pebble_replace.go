package statestore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/flotilla-kv/flotilla/raft"
)

// widenTriesMax limits how often a replacement finds further damage at its ends before it gives up.
const widenTriesMax = 32

// replace atomically replaces a span of one replica by the content of files. The caller
// holds repairLock, has drained the replica's buffer, and must call replaced afterwards.
func (e *pebbleEngine) replace(target span, files []string) error {
	return e.cutOut(target, target, func(all span, salvaged []string) error {
		return e.buffers.of(target.lo).bypass(func() error { return e.ingestOver(all, slices.Concat(files, salvaged)) })
	})
}

func (e *pebbleEngine) ingestOver(s span, files []string) error {
	_, err := e.db.IngestAndExcise(context.Background(), files, nil, nil, pebble.KeyRange{Start: s.lo, End: s.hi})
	signal(e.separation.due)
	return err
}

// cutOut widens atLeast until both ends lie in readable blocks, and calls excise with the
// result. The widened span may extend beyond replaced. cutOut copies the readable records
// of that extra part into files, which it passes to excise, and records the remainder as
// holes. The caller holds repairLock.
//
// After ErrNoRoom or damage nothing has changed. Any other failure stops the store.
func (e *pebbleEngine) cutOut(atLeast, replaced span, excise func(all span, salvaged []string) error) error {
	err := e.stop.Try(func() error {
		all, err := e.widen(atLeast)
		if err != nil {
			return err
		}
		if all.equal(replaced) {
			return excise(all, nil)
		}
		return e.salvageAndExcise(all, replaced, excise)
	})
	if err == nil || errors.Is(err, ErrNoRoom) || errors.Is(err, ErrClosed) || IsDamage(err) && e.survivesDamage() {
		return err
	}
	return e.failed(fmt.Errorf("replace a range: %w", err))
}

func (e *pebbleEngine) salvageAndExcise(all, replaced span, excise func(span, []string) error) error {
	e.buffers.writes.Lock()
	defer e.buffers.writes.Unlock()
	// The copies will be durable, so the commits that they come from must be durable too.
	if err := e.flushMemTables(); err != nil {
		return err
	}
	s := &salvage{engine: e, out: e.newFiles(), left: e.salvageBytes}
	defer s.out.abort()
	if err := s.copyAll(spans{all}.without(replaced)); err != nil {
		return err
	}
	before := e.damage.known.Load().holes
	if err := e.changeMap(func(m *damageMap) { m.holes = before.with(s.holes...) }); err != nil {
		return err
	}
	if err := e.updateMarks(); err != nil {
		return err
	}
	err := excise(all, s.out.files)
	if IsDamage(err) {
		return errors.Join(err, e.changeMap(func(m *damageMap) { m.holes = before }))
	}
	return err
}

// flushMemTables makes the data durable that the buffers have written to Pebble.
func (e *pebbleEngine) flushMemTables() error {
	flushed, err := e.db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
		return nil
	case <-e.closing:
		return ErrClosed
	}
}

// widen extends a span until both ends lie in readable blocks of all tables. Pebble reads these blocks when it excises
// the span, and if that fails, it drops the rest of the table without an error.
func (e *pebbleEngine) widen(s span) (_ span, err error) {
	if !e.survivesDamage() {
		return s, nil
	}
	for range widenTriesMax {
		for _, bad := range e.damage.known.Load().inTables() {
			if bad.overlaps(s) {
				s = span{lower(s.lo, bad.lo), higher(s.hi, bad.hi)}
			}
		}
		var file uint64
		file, err = e.damageAtEnds(s)
		if err == nil {
			break
		}
		if err := e.examine(file); err != nil {
			return s, err
		}
	}
	return s, err
}

// damageAtEnds performs the reads that an excise would perform. It returns the first file
// in which a read finds damage.
func (e *pebbleEngine) damageAtEnds(s span) (file uint64, err error) {
	for _, t := range e.tablesOver(s) {
		left, right := less(t.Smallest.UserKey, s.lo), less(s.hi, endOf(t))
		if !left && !right {
			continue
		}
		err := e.readTable(t, func(reader *sstable.Reader) error {
			return errors.Join(readRangeDeletions(reader), readIndexEnds(reader, t), iterate(reader, nil, nil, func(it sstable.Iterator) {
				if left {
					it.SeekLT(s.lo, 0)
				}
				if right && it.Error() == nil {
					it.SeekGE(s.hi, 0)
				}
			}))
		})
		if IsDamage(err) {
			return fileNumber(t), err
		}
	}
	return 0, nil
}

// replaced updates the map and the marks after a span of a replica has been replaced durably. The caller holds repairLock.
func (e *pebbleEngine) replaced(target span, unmark func(raft.ReplicaKey) error) error {
	if err := e.changeMap(func(m *damageMap) { m.holes = m.holes.without(target) }); err != nil {
		return err
	}
	if err := unmark(splitPrefix(target.lo)); err != nil {
		return err
	}
	return e.updateMarks()
}

// pebblePatch is the rawInstall of a Patch.
type pebblePatch struct {
	*pebbleFiles
	target span
}

func (e *pebbleEngine) newPatch(target span) rawInstall {
	files := e.newFiles()
	files.checksSpace = true
	return pebblePatch{files, target}
}

func (p pebblePatch) finish() error {
	e := p.engine
	applied, err := appliedToKeep(e, p.target)
	if err != nil {
		return err
	}
	if err := p.closeFile(); err != nil {
		return err
	}
	if prefix := p.target.lo[:prefixBytes]; bytes.Equal(prefix, p.target.lo) {
		if err := errors.Join(p.add(prefix, applied), p.closeFile()); err != nil {
			return err
		}
	}
	// Flush first. Otherwise a replay after a crash would apply entries to a range that
	// already has their effects.
	if err := errors.Join(e.flush(), e.closedErr()); err != nil {
		return err
	}
	return e.damage.withRepairLock(func() error {
		if err := e.replace(p.target, p.files); err != nil {
			return err
		}
		return e.replaced(p.target, e.unmarkIfRepaired)
	})
}

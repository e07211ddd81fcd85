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
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// The method widen gives up after it has found further damage at the ends of a span widenTriesMax times.
const widenTriesMax = 32

// replace atomically replaces a span of one replica by the content of files. The caller
// holds repairLock, has drained the replica's buffer, and must call finishReplace afterwards.
func (e *pebbleEngine) replace(target span.Span, files []string) error {
	return e.cutOut(target, target, func(widened span.Span, salvaged []string) error {
		return e.buffers.forKey(target.Lo).bypass(func() error { return e.ingestOver(widened, slices.Concat(files, salvaged)) })
	})
}

func (e *pebbleEngine) ingestOver(s span.Span, files []string) error {
	defer signal(e.separation.due)
	defer e.collector.wake() // Pebble has no event for an excise.
	return e.excises.excise(s, func() error {
		// No context may cancel the ingestion. Pebble would report that as a failed read, which stops the store.
		_, err := e.db.IngestAndExcise(context.Background(), files, nil, nil, pebble.KeyRange{Start: s.Lo, End: s.Hi})
		return err
	})
}

// cutOut widens the span requiredSpan until both ends lie in readable blocks, and calls the function excise with the
// result. The caller supplies new content only for replacedSpan, which may be empty. For the rest of the widened span,
// cutOut copies the readable records into files, which it also passes to excise. It records the parts that it could not
// copy as holes. The caller holds repairLock.
//
// If it fails with ErrNoRoom or because of damage, nothing has changed. Any other failure stops the store.
func (e *pebbleEngine) cutOut(requiredSpan, replacedSpan span.Span, excise func(widened span.Span, salvaged []string) error) error {
	err := e.stop.Try(func() error {
		widened, err := e.widen(requiredSpan)
		if err != nil {
			return err
		}
		if widened.Equal(replacedSpan) {
			return excise(widened, nil)
		}
		return e.salvageAndExcise(widened, replacedSpan, excise)
	})
	if err == nil || errors.Is(err, ErrNoRoom) || errors.Is(err, ErrClosed) {
		return err
	}
	if IsDamage(err) && e.survivesDamage() {
		return err
	}
	return e.fail(fmt.Errorf("replace a range: %w", err))
}

func (e *pebbleEngine) salvageAndExcise(widened, replacedSpan span.Span, excise func(span.Span, []string) error) error {
	e.buffers.writes.Lock()
	defer e.buffers.writes.Unlock()
	// The copies will be durable, so the commits that they come from must be durable too.
	if err := e.flushMemTables(); err != nil {
		return err
	}
	s := &salvage{engine: e, out: e.newFiles(), bytesLeft: e.salvageBytes}
	defer s.out.abort()
	if err := s.copyAll(span.Set{widened}.Without(replacedSpan)); err != nil {
		return err
	}
	oldHoles := e.damage.damageMap.Load().holes
	if err := e.changeMap(func(m *damageMap) { m.holes = oldHoles.With(s.holes...) }); err != nil {
		return err
	}
	if err := e.updateMarks(); err != nil {
		return err
	}
	err := excise(widened, s.out.files)
	if IsDamage(err) {
		return errors.Join(err, e.changeMap(func(m *damageMap) { m.holes = oldHoles }))
	}
	return err
}

// flushMemTables makes durable everything that the buffers have written to Pebble.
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
func (e *pebbleEngine) widen(s span.Span) (_ span.Span, err error) {
	if !e.survivesDamage() {
		return s, nil
	}
	for range widenTriesMax {
		for _, damaged := range e.damage.damageMap.Load().inTables() {
			if damaged.Overlaps(s) {
				s = span.Of(span.Lower(s.Lo, damaged.Lo), span.Higher(s.Hi, damaged.Hi))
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
func (e *pebbleEngine) damageAtEnds(s span.Span) (file uint64, err error) {
	for _, t := range e.tablesOver(s) {
		keepsLeft, keepsRight := span.Less(t.Smallest.UserKey, s.Lo), span.Less(s.Hi, endOf(t))
		if !keepsLeft && !keepsRight {
			continue
		}
		err := e.readTable(t, func(reader *sstable.Reader) error {
			return errors.Join(readRangeDeletions(reader), readIndexEnds(reader, t), iterate(reader, nil, nil, func(it sstable.Iterator) {
				if keepsLeft {
					it.SeekLT(s.Lo, 0)
				}
				if keepsRight && it.Error() == nil {
					it.SeekGE(s.Hi, 0)
				}
			}))
		})
		if IsDamage(err) {
			return fileNumber(t), err
		}
	}
	return 0, nil
}

// finishReplace updates the map and the marks after a span of a replica has been replaced durably. The caller holds repairLock.
func (e *pebbleEngine) finishReplace(target span.Span, unmark func(raft.ReplicaKey) error) error {
	if err := e.changeMap(func(m *damageMap) { m.holes = m.holes.Without(target) }); err != nil {
		return err
	}
	if err := unmark(splitPrefix(target.Lo)); err != nil {
		return err
	}
	return e.updateMarks()
}

// pebblePatch is the rawInstall of a Patch.
type pebblePatch struct {
	*pebbleFiles
	target span.Span
}

func (e *pebbleEngine) newPatch(target span.Span) rawInstall {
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
	if prefix := p.target.Lo[:prefixBytes]; bytes.Equal(prefix, p.target.Lo) {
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
		return e.finishReplace(p.target, e.unmarkIfRepaired)
	})
}

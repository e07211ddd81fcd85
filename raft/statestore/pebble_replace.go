package statestore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// The method widen gives up after it has found further damage at the ends of a span widenTriesMax times.
const widenTriesMax = 32

// exciser replaces a key range (a span) in Pebble, to install a snapshot, patch a range or destroy a replica. It uses
// Pebble's excise, which cuts the range out of the sstables without rewriting them. That works only between readable blocks,
// so near corruption it cuts out a wider range, and first copies (salvages) the readable records of the extra part.
type exciser struct {
	db      *pebble.DB
	files   *pebblefiles.Files
	buffers *buffers
	damage  *containment
	staging *staging
	life    *lifetime
	// afterExcise is called after each excise, because Pebble has no event for that.
	afterExcise func()

	gate *pebblefiles.ExciseGate
	// salvageBytes is salvageBytesMax, or less in tests.
	salvageBytes int
}

// replace atomically replaces a span of one replica by the content of files. The caller
// holds repairLock, has drained the replica's buffer, and must call finishReplace afterwards.
func (x *exciser) replace(target span.Span, files []string) error {
	return x.cutOut(target, target, func(widened span.Span, salvaged []string) error {
		return x.buffers.forKey(target.Lo).bypass(func() error { return x.ingestOver(widened, slices.Concat(files, salvaged)) })
	})
}

func (x *exciser) ingestOver(s span.Span, files []string) error {
	defer x.afterExcise()
	return x.gate.Excise(s, func() error {
		// No context may cancel the ingestion. Pebble would report that as a failed read, which stops the store.
		_, err := x.db.IngestAndExcise(context.Background(), files, nil, nil, pebble.KeyRange{Start: s.Lo, End: s.Hi})
		return err
	})
}

// cutOut widens the span requiredSpan until both ends lie in readable blocks, and calls the function excise with the
// result. The caller supplies new content only for replacedSpan, which may be empty. For the rest of the widened span,
// cutOut copies the readable records into files, which it also passes to excise. It records the parts that it could not
// copy as holes. The caller holds repairLock.
//
// If it fails with ErrNoRoom or because of damage, nothing has changed. Any other failure stops the store.
func (x *exciser) cutOut(requiredSpan, replacedSpan span.Span, excise func(widened span.Span, salvaged []string) error) error {
	err := x.life.stop.Try(func() error {
		widened, err := x.widen(requiredSpan)
		if err != nil {
			return err
		}
		if widened.Equal(replacedSpan) {
			return excise(widened, nil)
		}
		return x.salvageAndExcise(widened, replacedSpan, excise)
	})
	if err == nil || errors.Is(err, ErrNoRoom) || errors.Is(err, ErrClosed) {
		return err
	}
	if IsDamage(err) && x.damage.SurvivesDamage() {
		return err
	}
	return x.life.fail(fmt.Errorf("replace a range: %w", err))
}

func (x *exciser) salvageAndExcise(widened, replacedSpan span.Span, excise func(span.Span, []string) error) error {
	x.buffers.writes.Lock()
	defer x.buffers.writes.Unlock()
	// The copies will be durable, so the commits that they come from must be durable too.
	if err := flushMemTables(x.db, x.life.closing); err != nil {
		return err
	}
	s := &salvage{db: x.db, files: x.files, damage: x.damage, out: x.staging.newFiles(), bytesLeft: x.salvageBytes}
	defer s.out.abort()
	if err := s.copyAll(span.Set{widened}.Without(replacedSpan)); err != nil {
		return err
	}
	oldHoles := x.damage.damageMap.Load().holes
	if err := x.damage.changeMap(func(m *damageMap) { m.holes = oldHoles.With(s.holes...) }); err != nil {
		return err
	}
	if err := x.damage.updateMarks(); err != nil {
		return err
	}
	err := excise(widened, s.out.files)
	if IsDamage(err) {
		return errors.Join(err, x.damage.changeMap(func(m *damageMap) { m.holes = oldHoles }))
	}
	return err
}

// flushMemTables makes durable everything that the buffers have written to Pebble.
func flushMemTables(db *pebble.DB, closing <-chan struct{}) error {
	flushed, err := db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
		return nil
	case <-closing:
		return ErrClosed
	}
}

// widen extends a span until both ends lie in readable blocks of all tables. Pebble reads these blocks when it excises
// the span, and if that fails, it drops the rest of the table without an error.
func (x *exciser) widen(s span.Span) (_ span.Span, err error) {
	if !x.damage.SurvivesDamage() {
		return s, nil
	}
	for range widenTriesMax {
		for _, damaged := range x.damage.damageMap.Load().inTables() {
			if damaged.Overlaps(s) {
				s = span.Of(span.Lower(s.Lo, damaged.Lo), span.Higher(s.Hi, damaged.Hi))
			}
		}
		var file uint64
		file, err = x.files.DamageAtEnds(s)
		if err == nil {
			break
		}
		if err := x.damage.examine(file); err != nil {
			return s, err
		}
	}
	return s, err
}

// pebblePatch is the rawInstall of a Patch.
type pebblePatch struct {
	*stagedFiles
	engine *pebbleEngine
	target span.Span
}

func (e *pebbleEngine) newPatch(target span.Span) rawInstall {
	files := e.staging.newFiles()
	files.checksSpace = true
	return pebblePatch{files, e, target}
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
	if err := errors.Join(e.flush(), e.life.ClosedErr()); err != nil {
		return err
	}
	return e.damage.withRepairLock(func() error {
		if err := e.exciser.replace(p.target, p.files); err != nil {
			return err
		}
		return e.damage.finishReplace(p.target, e.damage.unmarkIfRepaired)
	})
}

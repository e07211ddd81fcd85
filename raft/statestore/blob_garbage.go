package statestore

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Pebble frees the space of dead values by rewriting a blob file without them. Each table file lists the values that it
// needs. After a range is cut out of a table, that list still includes the removed values. A rewrite would then free
// nothing and be repeated forever, so the store compacts such tables first.

const (
	// garbagePause is the time from an excise or a failed rewrite to the next attempt.
	garbagePause = 10 * time.Second
	// reclaimPoll is how often Reclaim checks whether the rewrites have ended.
	reclaimPoll = 50 * time.Millisecond
	// reclaimWaitMax limits how long Reclaim waits for rewrites. They may be stuck behind a
	// compaction that lacks disk space.
	reclaimWaitMax = 10 * time.Second
)

var (
	errRewriteRefused = errors.New("the blob file cannot be rewritten now")
	errCutTable       = errors.New("a range was cut out of a table that refers to it")
)

// listenForRewrites adds the events of rewrites to a listener. Pebble does not pass their errors to BackgroundError.
func (e *pebbleEngine) listenForRewrites(l *pebble.EventListener) {
	s := &e.separation
	l.BlobFileRewriteBegin = func(info pebble.BlobFileRewriteInfo) { s.rewritingFile.Store(uint64(info.Input.DiskFileNum)) }
	l.BlobFileRewriteEnd = func(info pebble.BlobFileRewriteInfo) {
		s.rewritingFile.Store(0)
		if info.Err == nil || errors.Is(info.Err, pebble.ErrCancelledCompaction) {
			return
		}
		s.mayRewrite.Store(false)
		signal(s.due)
		if !errors.Is(info.Err, errRewriteRefused) {
			l.BackgroundError(info.Err)
		}
	}
}

// checkRewrite reads in advance the blocks that the next rewrite needs, because Pebble
// cannot abort a rewrite midway.
func (e *pebbleEngine) checkRewrite() error {
	if err := e.beginScrub(); err != nil {
		return err
	}
	defer e.scrubs.running.Done()
	return e.withTables(allKeys(), func(tables []pebble.SSTableInfo) error {
		f, isLive := e.liveBlob(e.separation.rewritingFile.Load())
		if !isLive {
			return pebble.ErrCancelledCompaction
		}
		blockIDs, err := e.neededBlocks(f, f.usersAmong(tables))
		if err != nil {
			return err
		}
		if e.damage.damageMap.Load().files[f.number].exists() {
			return errKnownDamage
		}
		err = e.checkBlocks(f, blockIDs)
		if IsDamage(err) {
			e.reportDamage(f.number, e.blobPath(f.number), err)
		}
		return err
	})
}

// neededBlocks returns the blocks of a blob file that the given tables need.
func (e *pebbleEngine) neededBlocks(f blobFile, tables []pebble.SSTableInfo) (blockIDs []blob.BlockID, err error) {
	for _, t := range tables {
		if t.Virtual {
			return nil, errCutTable
		}
		err := e.readTable(t, func(reader *sstable.Reader) error {
			return readValueList(reader, func(list *colblk.ReferenceLivenessBlockDecoder) {
				for _, values := range sstable.DecodeBlobRefLivenessEncoding(list.LivenessAtReference(f.referenceIn(t))) {
					blockIDs = append(blockIDs, values.BlockID)
				}
			})
		})
		if IsDamage(err) {
			e.reportDamage(fileNumber(t), e.tablePath(fileNumber(t)), err)
		}
		if err != nil {
			return nil, err
		}
	}
	return blockIDs, nil
}

// readValueList calls visit with a table file's list of separated values, if it has one.
func readValueList(reader *sstable.Reader, visit func(*colblk.ReferenceLivenessBlockDecoder)) error {
	if !reader.Attributes.Has(sstable.AttributeBlobValues) {
		return nil
	}
	content, err := reader.ReadBlobRefIndexBlock(context.Background(), block.NoReadEnv)
	if err != nil {
		return err
	}
	defer content.Release()
	var list colblk.ReferenceLivenessBlockDecoder
	list.Init(content.BlockData())
	visit(&list)
	return nil
}

func (e *pebbleEngine) checkBlocks(f blobFile, blocks []blob.BlockID) error {
	reader, err := e.openBlob(f.number, func(f vfs.File) vfs.File { return f })
	if err != nil {
		return err
	}
	defer reader.close()
	for _, id := range blocks {
		if err := reader.checkBlock(id); err != nil {
			return err
		}
	}
	return nil
}

// garbageLoop compacts the tables that keep Pebble from rewriting blob files, until the store closes.
func (e *pebbleEngine) garbageLoop() {
	e.onEach(e.separation.due, func() {
		if !e.separation.enabled.Load() || !e.sleep(garbagePause) || e.stop.Err() != nil {
			return
		}
		if e.stop.Try(func() error { return e.resumeRewrites(e.isClosing) }) != nil {
			signal(e.separation.due) // The disk is full or a table is damaged, which has been reported.
		}
	})
}

// resumeRewrites compacts the tables that have separated values and from which a range was cut out. It then
// lets Pebble rewrite blob files again. It gives up if shouldStop returns true.
func (e *pebbleEngine) resumeRewrites(shouldStop func() bool) (err error) {
	for _, t := range tablesOf(e.db) {
		switch {
		case !t.Virtual || len(t.GetBlobReferenceFiles()) == 0:
		case shouldStop():
			return context.Canceled
		case e.unreadable().Overlaps(boundsOf(t)):
			err = errKnownDamage
		default:
			err = cmp.Or(e.rewriteTable(t), err)
		}
	}
	e.separation.mayRewrite.Store(true)
	if e.hasGarbage() {
		return cmp.Or(e.flushMemTables(), err) // Pebble looks for work after each flush.
	}
	return err
}

// hasGarbage reports whether the share of dead values in the blob files is above the target of Reclaim.
func (e *pebbleEngine) hasGarbage() bool { return garbageShare(e.db.Metrics()) > garbageMaxReclaiming }

// garbageShare returns the share of dead values in all blob files.
func garbageShare(m *pebble.Metrics) float64 {
	allBytes, liveBytes := float64(m.BlobFiles.ValueSize), float64(m.BlobFiles.ReferencedValueSize)
	return max(allBytes-liveBytes, 0) / max(allBytes, 1)
}

// reclaimBlobs makes Pebble rewrite blob files until few dead values are left, a rewrite
// fails, or shouldStop returns true.
func (e *pebbleEngine) reclaimBlobs(shouldStop func() bool) {
	if shouldStop() {
		return
	}
	s := &e.separation
	s.reclaiming.Store(true)
	defer s.reclaiming.Store(false)
	_ = e.stop.Try(func() error {
		_ = e.resumeRewrites(shouldStop) // garbageLoop repeats what has failed.
		for range int(reclaimWaitMax / reclaimPoll) {
			if !s.mayRewrite.Load() || shouldStop() || !e.hasGarbage() || !e.sleep(reclaimPoll) {
				break
			}
		}
		return nil
	})
}

package statestore

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// locateInBlob finds the keys whose values are unreadable in a blob file. A blob file contains no keys, so this method
// reads the tables that refer to the file. It ignores damage that no table refers to.
func (e *pebbleEngine) locateInBlob(f blobFile) (fileDamage, error) {
	finder := &locator{lastReadOffset: -1}
	err := e.withTables(allKeys(), func(tables []pebble.SSTableInfo) error {
		reader, err := e.openBlob(f.number, func(file vfs.File) vfs.File {
			finder.File = filecheck.Uncached(file, func(int) error { return e.closedErr() })
			return finder
		})
		if err == nil {
			defer reader.close()
			_, err = reader.blocks()
		}
		isFileUnusable := finder.noteError(err)
		lostByBlock := make(map[blob.BlockID]bool)
		isLost := func(id blob.BlockID) bool {
			if _, known := lostByBlock[id]; !known {
				lostByBlock[id] = isFileUnusable || finder.noteError(reader.checkBlock(id))
			}
			return lostByBlock[id]
		}
		for _, t := range f.usersAmong(tables) {
			lostSpans, err := e.lostKeys(t, f, isLost)
			if err != nil {
				return err
			}
			finder.damage.spans = finder.damage.spans.With(lostSpans...)
		}
		return nil
	})
	finder.damage.inBlob = true
	return finder.damage, cmp.Or(e.closedErr(), err, finder.err)
}

// lostKeys returns the keys of a table whose values are in lost blocks of a blob file.
// Adjacent keys of one replica share a span.
func (e *pebbleEngine) lostKeys(t pebble.SSTableInfo, f blobFile, isLost func(blob.BlockID) bool) (lostSpans []span.Span, err error) {
	reference, wasPreviousLost := f.referenceIn(t), false
	visit := func(key []byte, value blob.Handle, followsVisited bool) {
		valueLost := int(value.BlobFileID) == reference && isLost(value.BlockID)
		switch last := len(lostSpans) - 1; {
		case !valueLost:
		case followsVisited && wasPreviousLost && splitPrefix(key) == splitPrefix(lostSpans[last].Lo):
			lostSpans[last].Hi = span.KeyAfter(key)
		default:
			lostSpans = append(lostSpans, span.Of(bytes.Clone(key), span.KeyAfter(key)))
		}
		wasPreviousLost = valueLost
	}
	if err := e.eachSeparated(t, boundsOf(t), visit); !IsDamage(err) {
		return lostSpans, err
	}
	// The table is damaged too. Report that, so that its own unreadable spans are recorded, and visit only the rest.
	tableDamage, err := e.locate(fileNumber(t))
	if err != nil {
		return nil, err
	}
	e.damage.reports.add(fileNumber(t), tableDamage.cause, false /* inCompaction */)
	readable := span.Set{boundsOf(t)}
	for _, s := range tableDamage.spans {
		readable = readable.Without(s)
	}
	for _, s := range readable {
		if e.eachSeparated(t, s, visit) != nil {
			lostSpans = append(lostSpans, s)
		}
	}
	return lostSpans, nil
}

// scrubBlob checks a blob file for damage, by reading it from the disk. It returns an error only if the check was
// aborted, because the store closes or because the rate limiter, meter, has returned an error.
func (e *pebbleEngine) scrubBlob(number uint64, meter filecheck.Meter) (finding filecheck.Finding, abortErr error) {
	if err := e.beginScrub(); err != nil {
		return finding, err
	}
	defer e.scrubs.running.Done()
	reader, cause := e.openBlob(number, func(f vfs.File) vfs.File {
		return filecheck.Uncached(f, func(bytes int) error {
			abortErr = cmp.Or(e.closedErr(), meter(bytes))
			return abortErr
		})
	})
	if cause == nil {
		cause = reader.checkAll()
		reader.close()
	}
	if cause == nil || abortErr != nil {
		return finding, abortErr
	}
	return e.handleUnreadable(number, cause, finding), nil
}

// rewriteValues repairs a damaged blob file if Pebble can still read all live keys in the damaged spans. That is the
// case if their values are cached or were overwritten.
func (e *pebbleEngine) rewriteValues(file uint64, damaged span.Set) error {
	for _, s := range damaged {
		keys := [][]byte{s.Lo}
		e.scanLive(s, func(key, _ []byte) bool {
			keys = append(keys, bytes.Clone(key))
			return len(keys) <= rangeKeysMax
		})
		for _, key := range slices.CompactFunc(keys, bytes.Equal) {
			err := e.damage.withRepairLock(func() error {
				if !e.damage.damageMap.Load().files[file].spans.Contains(key) {
					return nil // The key's replica may have been destroyed.
				}
				return e.rewriteKey(key)
			})
			if err := errors.Join(err, e.closedErr()); err != nil {
				return err
			}
		}
	}
	for _, s := range damaged {
		if err := e.compactSoon(s); err != nil {
			return err
		}
	}
	return e.damage.withRepairLock(func() error { return e.examine(file) })
}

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
)

// locateInBlob finds the keys whose values are unreadable in a blob file. A blob file
// contains no keys, so it reads the tables that refer to the file. It ignores damage that
// no table refers to.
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
		unusable := finder.noteError(err)
		lostByBlock := make(map[blob.BlockID]bool)
		isLost := func(id blob.BlockID) bool {
			if _, known := lostByBlock[id]; !known {
				lostByBlock[id] = unusable || finder.noteError(reader.checkBlock(id))
			}
			return lostByBlock[id]
		}
		for _, t := range f.usersAmong(tables) {
			keys, err := e.lostKeys(t, f, isLost)
			if err != nil {
				return err
			}
			finder.found.spans = finder.found.spans.with(keys...)
		}
		return nil
	})
	finder.found.inBlob = true
	return finder.found, cmp.Or(e.closedErr(), err, finder.err)
}

// lostKeys returns the keys of a table whose values are in lost blocks of a blob file.
// Adjacent keys of one replica share a span.
func (e *pebbleEngine) lostKeys(t pebble.SSTableInfo, f blobFile, isLost func(blob.BlockID) bool) (keys []span, err error) {
	reference, wasPreviousLost := f.referenceIn(t), false
	visit := func(key []byte, value blob.Handle, followsVisited bool) {
		valueLost := int(value.BlobFileID) == reference && isLost(value.BlockID)
		switch last := len(keys) - 1; {
		case !valueLost:
		case followsVisited && wasPreviousLost && splitPrefix(key) == splitPrefix(keys[last].lo):
			keys[last].hi = keyAfter(key)
		default:
			keys = append(keys, span{bytes.Clone(key), keyAfter(key)})
		}
		wasPreviousLost = valueLost
	}
	if err := e.eachSeparated(t, boundsOf(t), visit); !IsDamage(err) {
		return keys, err
	}
	// The table is damaged too, and gets its own spans.
	tableDamage, err := e.locate(fileNumber(t))
	if err != nil {
		return nil, err
	}
	e.damage.reports.add(fileNumber(t), tableDamage.cause, false)
	readable := spans{boundsOf(t)}
	for _, s := range tableDamage.spans {
		readable = readable.without(s)
	}
	for _, s := range readable {
		if e.eachSeparated(t, s, visit) != nil {
			keys = append(keys, s)
		}
	}
	return keys, nil
}

// scrubBlob checks a blob file for damage, by reading it from the disk. It returns an error only if the
// store or the meter has aborted the check.
func (e *pebbleEngine) scrubBlob(number uint64, meter filecheck.Meter) (found filecheck.Finding, abortErr error) {
	if err := e.beginScrub(); err != nil {
		return found, err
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
		return found, abortErr
	}
	return e.handleUnreadable(number, cause, found), nil
}

// rewriteValues repairs a damaged blob file if Pebble can still read all live keys in the
// damaged spans. That is the case if their values are cached or were overwritten.
func (e *pebbleEngine) rewriteValues(file uint64, damaged spans) error {
	for _, s := range damaged {
		keys := [][]byte{s.lo}
		e.scanLive(s, func(key, _ []byte) bool {
			keys = append(keys, bytes.Clone(key))
			return len(keys) <= rangeKeysMax
		})
		for _, key := range slices.CompactFunc(keys, bytes.Equal) {
			err := e.damage.withRepairLock(func() error {
				if !e.damage.damageMap.Load().files[file].spans.contains(key) {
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

package pebblefiles

import (
	"bytes"
	"cmp"
	"errors"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// locateInBlob finds the keys whose values are unreadable in a blob file. A blob file contains no keys, so this method
// reads the tables that refer to the file. It ignores damage that no table refers to.
func (f *Files) locateInBlob(blobFile Blob) (Damage, error) {
	finder := &locator{lastReadOffset: -1}
	err := f.WithTables(span.All(), func(tables []pebble.SSTableInfo) error {
		reader, err := f.OpenBlob(blobFile.Number, func(file vfs.File) vfs.File {
			finder.File = filecheck.Uncached(file, func(int) error { return f.life.ClosedErr() })
			return finder
		})
		if err == nil {
			defer reader.Close()
			_, err = reader.Layout()
		}
		isFileUnusable := finder.noteError(err)
		lostByBlock := make(map[blob.BlockID]bool)
		isLost := func(id blob.BlockID) bool {
			if _, known := lostByBlock[id]; !known {
				lostByBlock[id] = isFileUnusable || finder.noteError(reader.checkBlock(id))
			}
			return lostByBlock[id]
		}
		for _, t := range blobFile.usersAmong(tables) {
			lostSpans, err := f.lostKeys(t, blobFile, isLost)
			if err != nil {
				return err
			}
			finder.damage.Spans = finder.damage.Spans.With(lostSpans...)
		}
		return nil
	})
	if len(finder.damage.Spans) > 0 && finder.damage.Cause == nil {
		finder.damage.Cause = damageError{errors.New("a table that refers to its values cannot be read")}
	}
	finder.damage.InBlob = true
	return finder.damage, cmp.Or(f.life.ClosedErr(), err, finder.err)
}

// lostKeys returns the keys of a table whose values are in lost blocks of a blob file.
// Adjacent keys of one replica share a span.
func (f *Files) lostKeys(t pebble.SSTableInfo, blobFile Blob, isLost func(blob.BlockID) bool) (lostSpans []span.Span, err error) {
	reference, wasPreviousLost := blobFile.referenceIn(t), false
	visit := func(key []byte, value blob.Handle, followsVisited bool) {
		valueLost := int(value.BlobFileID) == reference && isLost(value.BlockID)
		switch last := len(lostSpans) - 1; {
		case !valueLost:
		case followsVisited && wasPreviousLost && haveSamePrefix(key, lostSpans[last].Lo):
			lostSpans[last].Hi = span.KeyAfter(key)
		default:
			lostSpans = append(lostSpans, span.Of(bytes.Clone(key), span.KeyAfter(key)))
		}
		wasPreviousLost = valueLost
	}
	if err := f.eachSeparated(t, Bounds(t), visit); !IsDamage(err) {
		return lostSpans, err
	}
	// The table is damaged too. Report that, so that its own unreadable spans are recorded, and visit only the rest.
	tableDamage, err := f.Locate(FileNumber(t))
	if err != nil {
		return nil, err
	}
	// The table has no damage if it has been replaced meanwhile.
	if tableDamage.Cause != nil {
		f.damage.Report(FileNumber(t), tableDamage.Cause)
	}
	readable := span.Set{Bounds(t)}
	for _, s := range tableDamage.Spans {
		readable = readable.Without(s)
	}
	for _, s := range readable {
		if f.eachSeparated(t, s, visit) != nil {
			lostSpans = append(lostSpans, s)
		}
	}
	return lostSpans, nil
}

// haveSamePrefix reports whether two keys belong to the same replica.
func haveSamePrefix(a, b []byte) bool { return bytes.Equal(a[:span.PrefixBytes], b[:span.PrefixBytes]) }

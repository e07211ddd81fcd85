package pebblefiles

import (
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// In Pebble, a table is a range of keys in a file. Several tables share a file after a part was cut out of that file.

// End returns the first key after a table.
func End(t pebble.SSTableInfo) []byte {
	if t.Largest.IsExclusiveSentinel() {
		return t.Largest.UserKey
	}
	return span.KeyAfter(t.Largest.UserKey)
}

// FileNumber returns the number of the file of a table.
func FileNumber(t pebble.SSTableInfo) uint64 { return uint64(t.BackingSSTNum) }

// Bounds returns the span of a table.
func Bounds(t pebble.SSTableInfo) span.Span { return span.Of(t.Smallest.UserKey, End(t)) }

// Tables lists the live tables. If two tables contain the same key, the one with the newer version comes first.
func (f *Files) Tables() []pebble.SSTableInfo { return slices.Concat(f.Levels()...) }

// Levels is like Tables, with a list for each level.
func (f *Files) Levels() [][]pebble.SSTableInfo {
	levels, _ := f.db.SSTables() // It fails only if Pebble's Open has not seen a file, which Files.Open prevents.
	if len(levels) > 0 {
		slices.Reverse(levels[0])
	}
	return levels
}

// HasTable reports whether a table is still live.
func (f *Files) HasTable(t pebble.SSTableInfo) bool {
	return slices.ContainsFunc(f.Tables(), func(current pebble.SSTableInfo) bool { return current.FileNum == t.FileNum })
}

// TablesIn lists the live tables of a table file, or those that have values in a blob file.
func (f *Files) TablesIn(file uint64) []pebble.SSTableInfo {
	if blobFile, isBlob := f.liveBlob(file); isBlob {
		return blobFile.usersAmong(f.Tables())
	}
	return slices.DeleteFunc(f.Tables(), func(t pebble.SSTableInfo) bool { return FileNumber(t) != file })
}

// TablesOver lists the live tables that overlap a span.
func (f *Files) TablesOver(s span.Span) []pebble.SSTableInfo {
	return slices.DeleteFunc(f.Tables(), func(t pebble.SSTableInfo) bool { return !Bounds(t).Overlaps(s) })
}

// WithTables calls visit with the live tables that overlap a span. Pebble does not delete their files until
// visit has returned.
func (f *Files) WithTables(s span.Span, visit func([]pebble.SSTableInfo) error) error {
	for {
		tables := f.TablesOver(s)
		pin, err := f.db.NewIter(nil)
		if err != nil {
			return err
		}
		if slices.EqualFunc(tables, f.TablesOver(s), func(a, b pebble.SSTableInfo) bool { return a.FileNum == b.FileNum }) {
			return errors.Join(visit(tables), pin.Close())
		}
		if err := pin.Close(); err != nil {
			return err
		}
	}
}

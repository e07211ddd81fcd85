package statestore

import (
	"bytes"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

const (
	// salvageBytesMax limits a salvage to a few seconds, because no buffer can be drained meanwhile. A salvage copies
	// the newest records first. Records beyond the limit remain only in the files in keptDir.
	salvageBytesMax = 128 << 20
	// salvageKeyCost is how many bytes each record counts towards that limit in addition to its size, for its lookup.
	salvageKeyCost = 256
	// keptDir has hard links to the files from which holes were cut, until all holes are repaired.
	keptDir = "kept"
)

// salvage copies the readable records out of spans that are about to be excised. A key is readable if an
// intact table has a newer version of it than the damaged table could have. An older version is readable
// too, if the damaged table's Bloom filter proves that this table does not have the key. All data must be
// in tables, and nothing may write to Pebble.
type salvage struct {
	engine *pebbleEngine
	out    *pebbleFiles
	// bytesLeft is what remains of salvageBytesMax.
	bytesLeft int
	// holes are the parts whose copies may be incomplete.
	holes span.Set
}

// copyAll copies the readable records of the given spans, which lie to the left and to the right of the replaced span.
func (s *salvage) copyAll(sides span.Set) error {
	owners := s.engine.owners()
	for _, side := range sides {
		for _, id := range owners {
			part := side.Within(spanOf(id))
			if part.IsEmpty() {
				continue
			}
			if err := s.engine.withTables(part, func(tables []pebble.SSTableInfo) error { return s.copyPart(part, tables) }); err != nil {
				return err
			}
		}
		if err := s.out.closeFile(); err != nil { // One file must not cover both sides of the replaced span.
			return err
		}
	}
	return nil
}

// copyPart copies a span of one replica.
func (s *salvage) copyPart(part span.Span, tables []pebble.SSTableInfo) error {
	keys, isComplete := s.liveKeys(part)
	if !isComplete {
		keys = s.storedKeys(part, tables)
	}
	for _, key := range keys {
		value, ok, err := getCopy(s.engine.db, nil, key)
		if IsDamage(err) {
			isComplete = false
			continue
		}
		if ok && err == nil {
			err = s.out.add(key, value)
		}
		if err != nil {
			return err
		}
	}
	if !isComplete {
		s.holes = s.holes.With(part)
		s.engine.keepFiles(tables)
	}
	return nil
}

// liveKeys lists the keys of a span if Pebble can read all of them, for example from its cache.
func (s *salvage) liveKeys(part span.Span) (keys [][]byte, isComplete bool) {
	bytesLeft := s.bytesLeft
	isComplete = s.engine.scanLive(part, func(key, value []byte) bool {
		keys = append(keys, bytes.Clone(key))
		bytesLeft -= salvageKeyCost + len(key) + len(value)
		return bytesLeft > 0
	})
	if isComplete {
		s.bytesLeft = bytesLeft
	}
	return keys, isComplete
}

// scanLive calls visit with Pebble's records in a span, until it returns false. It reports whether it reached the end.
func (e *pebbleEngine) scanLive(s span.Span, visit func(key, value []byte) bool) bool {
	iter, err := e.db.NewIter(&pebble.IterOptions{LowerBound: s.Lo, UpperBound: s.Hi})
	if err != nil {
		return false
	}
	hasMore := iter.First()
	for hasMore && visit(iter.Key(), iter.Value()) {
		hasMore = iter.Next()
	}
	return iter.Close() == nil && !hasMore
}

// storedKeys lists the keys of a span that occur in readable blocks, in order.
func (s *salvage) storedKeys(part span.Span, tables []pebble.SSTableInfo) [][]byte {
	keys := [][]byte{part.Lo} // This key may be that of the applied record, which is copied regardless of the limit.
	files := s.engine.damage.damageMap.Load().files
	for _, t := range tables {
		bounds := part.Within(boundsOf(t))
		starts := [][]byte{bounds.Lo}
		for _, damaged := range files[fileNumber(t)].spans.Within(bounds) {
			starts = append(starts, span.Higher(bounds.Lo, bytes.TrimSuffix(damaged.Hi, []byte{0})))
		}
		for _, start := range starts { // Each scan ends at the next damaged block.
			_ = s.engine.readTable(t, func(reader *sstable.Reader) error {
				return iterate(reader, nil, bounds.Hi, func(it sstable.Iterator) {
					for kv := it.SeekGE(start, 0); kv != nil && s.bytesLeft > 0; kv = it.Next() {
						keys = append(keys, bytes.Clone(kv.K.UserKey))
						s.bytesLeft -= salvageKeyCost + len(kv.K.UserKey) + kv.V.Len()
					}
				})
			})
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}

// keepFiles links the files of tables into keptDir. A failure does not prevent the repair, because a file may be
// missing or unreadable.
func (e *pebbleEngine) keepFiles(tables []pebble.SSTableInfo) {
	dir := e.fs.PathJoin(e.damage.dir, keptDir)
	warnOnError := func(err error) {
		if err != nil {
			e.damage.log.Warn("could not keep a file from which damage is cut out", "err", err)
		}
	}
	warnOnError(disk.MakeDir(e.fs, dir))
	var paths []string
	for _, t := range tables {
		paths = append(paths, e.tablePath(fileNumber(t)))
	}
	for _, f := range e.blobsOf(tables) {
		paths = append(paths, e.blobPath(f.number))
	}
	for _, path := range paths {
		link := e.fs.PathJoin(dir, e.fs.PathBase(path))
		if _, err := e.fs.Stat(link); err != nil {
			warnOnError(vfs.LinkOrCopy(e.fs, path, link))
		}
	}
	warnOnError(disk.SyncDir(e.fs, dir))
}

// dropKeptFiles removes keptDir if there are no holes.
func (e *pebbleEngine) dropKeptFiles() {
	if len(e.damage.damageMap.Load().holes) == 0 {
		_ = e.fs.RemoveAll(e.fs.PathJoin(e.damage.dir, keptDir)) // The next Open tries again.
	}
}

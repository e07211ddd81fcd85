package statestore

import (
	"bytes"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
)

const (
	// salvageBytesMax limits a salvage to a few seconds, because no buffer can be drained
	// meanwhile. A salvage copies the newest records first. The others remain only in
	// keptDir.
	salvageBytesMax = 128 << 20
	// salvageKeyCost is what each lookup counts towards that limit.
	salvageKeyCost = 256
	// keptDir has hard links to the files from which holes were cut, until all holes are repaired.
	keptDir = "kept"
)

// salvage copies the readable records out of spans that are about to be excised. These are newer versions in other
// tables, and older ones if the damaged table's filter proves that it does not have the key. All data must be in tables,
// and nothing may write to Pebble.
type salvage struct {
	engine *pebbleEngine
	out    *pebbleFiles
	// left is what remains of salvageBytesMax.
	left int
	// holes are the parts whose copies may be incomplete.
	holes spans
}

func (s *salvage) copyAll(all spans) error {
	owners := s.engine.owners()
	for _, side := range all {
		for _, id := range owners {
			part := side.within(spanOf(id))
			if part.isEmpty() {
				continue
			}
			if err := s.engine.withTables(part, func(tables []pebble.SSTableInfo) error { return s.copyPart(part, tables) }); err != nil {
				return err
			}
		}
		if err := s.out.closeFile(); err != nil { // Other files belong between the two sides.
			return err
		}
	}
	return nil
}

// copyPart copies a span of one replica.
func (s *salvage) copyPart(part span, tables []pebble.SSTableInfo) error {
	keys, complete := s.liveKeys(part)
	if !complete {
		keys = s.storedKeys(part, tables)
	}
	for _, key := range keys {
		value, ok, err := getCopy(s.engine.db, nil, key)
		if IsDamage(err) {
			complete = false
			continue
		}
		if ok && err == nil {
			err = s.out.add(key, value)
		}
		if err != nil {
			return err
		}
	}
	if !complete {
		s.holes = s.holes.with(part)
		s.engine.keepFiles(tables)
	}
	return nil
}

// liveKeys lists the keys of a span if Pebble can read all of them, for example from its cache.
func (s *salvage) liveKeys(part span) (keys [][]byte, complete bool) {
	left := s.left
	complete = s.engine.scanLive(part, func(key, value []byte) bool {
		keys = append(keys, bytes.Clone(key))
		left -= salvageKeyCost + len(key) + len(value)
		return left > 0
	})
	if complete {
		s.left = left
	}
	return keys, complete
}

// scanLive calls visit with Pebble's records in a span, until it returns false. It reports whether it reached the end.
func (e *pebbleEngine) scanLive(s span, visit func(key, value []byte) bool) bool {
	iter, err := e.db.NewIter(&pebble.IterOptions{LowerBound: s.lo, UpperBound: s.hi})
	if err != nil {
		return false
	}
	more := iter.First()
	for more && visit(iter.Key(), iter.Value()) {
		more = iter.Next()
	}
	return iter.Close() == nil && !more
}

// storedKeys lists the keys of a span that occur in readable blocks, in order.
func (s *salvage) storedKeys(part span, tables []pebble.SSTableInfo) [][]byte {
	keys := [][]byte{part.lo} // This may be the applied record, which is copied regardless of the limit.
	files := s.engine.damage.known.Load().files
	for _, t := range tables {
		bounds := part.within(boundsOf(t))
		starts := [][]byte{bounds.lo}
		for _, bad := range files[fileNumber(t)].spans.within(bounds) {
			starts = append(starts, higher(bounds.lo, bytes.TrimSuffix(bad.hi, []byte{0})))
		}
		for _, start := range starts { // Each scan ends at the next damaged block.
			_ = s.engine.readTable(t, func(reader *sstable.Reader) error {
				return iterate(reader, nil, bounds.hi, func(it sstable.Iterator) {
					for kv := it.SeekGE(start, 0); kv != nil && s.left > 0; kv = it.Next() {
						keys = append(keys, bytes.Clone(kv.K.UserKey))
						s.left -= salvageKeyCost + len(kv.K.UserKey) + kv.V.Len()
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
	check := func(err error) {
		if err != nil {
			e.damage.log.Warn("could not keep a file from which damage is cut out", "err", err)
		}
	}
	check(disk.MakeDir(e.fs, dir))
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
			check(vfs.LinkOrCopy(e.fs, path, link))
		}
	}
	check(disk.SyncDir(e.fs, dir))
}

// dropKeptFiles removes keptDir if there are no holes.
func (e *pebbleEngine) dropKeptFiles() {
	if len(e.damage.known.Load().holes) == 0 {
		_ = e.fs.RemoveAll(e.fs.PathJoin(e.damage.dir, keptDir)) // The next Open tries again.
	}
}

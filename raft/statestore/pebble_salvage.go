package statestore

import (
	"bytes"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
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

// salvage saves the readable records of a corrupt key range before the store removes that range from Pebble (excises it). It
// copies them to new files, and reports the ranges in which keys may be lost as holes. A key is readable if an intact table
// has a newer version of it than the damaged table could have, or if the damaged table's Bloom filter rules the key out. All
// data must be in tables, and nothing may write to Pebble.
type salvage struct {
	db     *pebble.DB
	files  *pebblefiles.Files
	damage *containment
	out    *stagedFiles
	// bytesLeft is what remains of salvageBytesMax.
	bytesLeft int
	// holes are the parts whose copies may be incomplete.
	holes span.Set
}

// copyAll copies the readable records of the given spans, which lie to the left and to the right of the replaced span.
func (s *salvage) copyAll(sides span.Set) error {
	owners := s.damage.owners()
	for _, side := range sides {
		for _, id := range owners {
			part := side.Within(spanOf(id))
			if part.IsEmpty() {
				continue
			}
			if err := s.files.WithTables(part, func(tables []pebble.SSTableInfo) error { return s.copyPart(part, tables) }); err != nil {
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
		value, ok, err := getCopy(s.db, nil, key)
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
		s.damage.keepFiles(tables)
	}
	return nil
}

// liveKeys lists the keys of a span if Pebble can read all of them, for example from its cache.
func (s *salvage) liveKeys(part span.Span) (keys [][]byte, isComplete bool) {
	bytesLeft := s.bytesLeft
	isComplete = scanLive(s.db, part, func(key, value []byte) bool {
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
func scanLive(db *pebble.DB, s span.Span, visit func(key, value []byte) bool) bool {
	iter, err := db.NewIter(&pebble.IterOptions{LowerBound: s.Lo, UpperBound: s.Hi})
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
	files := s.damage.damageMap.Load().files
	for _, t := range tables {
		bounds := part.Within(pebblefiles.Bounds(t))
		starts := [][]byte{bounds.Lo}
		for _, damaged := range files[pebblefiles.FileNumber(t)].Spans.Within(bounds) {
			starts = append(starts, span.Higher(bounds.Lo, bytes.TrimSuffix(damaged.Hi, []byte{0})))
		}
		for _, start := range starts { // Each scan ends at the next damaged block.
			_ = s.files.ReadTable(t, func(reader pebblefiles.Reader) error {
				return reader.EachRecord(span.Of(start, bounds.Hi), func(r pebblefiles.Record) bool {
					if s.bytesLeft <= 0 {
						return false
					}
					keys = append(keys, bytes.Clone(r.Key))
					s.bytesLeft -= salvageKeyCost + len(r.Key) + r.ValueBytes
					return true
				})
			})
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}

// keepFiles links the files of tables into keptDir. A failure does not prevent the repair, because a file may be
// missing or unreadable.
func (c *containment) keepFiles(tables []pebble.SSTableInfo) {
	dir := c.fs.PathJoin(c.dir, keptDir)
	warnOnError := func(err error) {
		if err != nil {
			c.log.Warn("could not keep a file from which damage is cut out", "err", err)
		}
	}
	warnOnError(disk.MakeDir(c.fs, dir))
	var paths []string
	for _, t := range tables {
		paths = append(paths, c.files.TablePath(pebblefiles.FileNumber(t)))
	}
	for _, f := range c.files.BlobsOf(tables) {
		paths = append(paths, c.files.BlobPath(f.Number))
	}
	for _, path := range paths {
		link := c.fs.PathJoin(dir, c.fs.PathBase(path))
		if _, err := c.fs.Stat(link); err != nil {
			warnOnError(vfs.LinkOrCopy(c.fs, path, link))
		}
	}
	warnOnError(disk.SyncDir(c.fs, dir))
}

// dropKeptFiles removes keptDir if there are no holes.
func (c *containment) dropKeptFiles() {
	if len(c.damageMap.Load().holes) == 0 {
		_ = c.fs.RemoveAll(c.fs.PathJoin(c.dir, keptDir)) // The next Open tries again.
	}
}

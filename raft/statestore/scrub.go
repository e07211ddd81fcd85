package statestore

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
)

// Files lists the files with data of a group, so that they can be checked for damage. If group is 0, it lists all files.
// A check marks damaged replicas if Options.OnDamage allows that. Damage that it finds never stops the store.
func (s *Store) Files(group raft.GroupID) (files []filecheck.File, err error) {
	e, ok := s.engine.(*pebbleEngine)
	if !ok {
		return nil, nil
	}
	if err := e.beginScrub(); err != nil {
		return nil, err
	}
	defer e.scrubs.running.Done()
	levels, err := e.db.SSTables()
	tables := slices.DeleteFunc(slices.Concat(levels...), func(t pebble.SSTableInfo) bool { return !mayHold(t, group) })
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int { return cmp.Compare(fileNumber(a), fileNumber(b)) })
	for _, t := range tables {
		if last := len(files) - 1; last >= 0 && files[last].Number == fileNumber(t) {
			files[last].Bytes += int64(t.Size)
			continue
		}
		number, path := fileNumber(t), e.fs.PathJoin(e.damage.dir, "pebble", fileName(t))
		check := func(_ context.Context, meter filecheck.Meter) (filecheck.Finding, error) {
			return e.scrubFile(group, number, path, meter)
		}
		files = append(files, filecheck.File{Path: path, Bytes: int64(t.Size), Number: number, Check: check})
	}
	for _, f := range e.blobsOf(tables) {
		check := func(_ context.Context, meter filecheck.Meter) (filecheck.Finding, error) {
			return e.scrubBlob(f.number, meter)
		}
		files = append(files, filecheck.File{Path: e.blobPath(f.number), Bytes: f.bytes, Number: f.number, Check: check})
	}
	slices.SortFunc(files, func(a, b filecheck.File) int { return cmp.Compare(a.Number, b.Number) })
	if group == 0 {
		files = append(files, e.filesForOpen()...)
	}
	return files, err
}

// scrubs keeps Pebble open while files are being listed or checked.
type scrubs struct {
	// mu ensures that running.Add does not race with running.Wait.
	mu      sync.Mutex
	closed  bool
	running sync.WaitGroup
}

// beginScrub adds one to scrubs.running, which keeps Pebble open until the caller calls Done. It fails if
// the store has stopped or is closed.
func (e *pebbleEngine) beginScrub() error {
	if err := e.stop.Err(); err != nil {
		return err
	}
	e.scrubs.mu.Lock()
	defer e.scrubs.mu.Unlock()
	if e.scrubs.closed {
		return ErrClosed
	}
	e.scrubs.running.Add(1)
	return nil
}

func (s *scrubs) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.running.Wait()
}

func fileNumber(t pebble.SSTableInfo) uint64 { return uint64(t.BackingSSTNum) }

// mayHold reports whether a table may have data of a group. Group 0 stands for any group.
func mayHold(t pebble.SSTableInfo, group raft.GroupID) bool {
	return group == 0 || spansPrefix(t, binary.BigEndian.AppendUint64(nil, uint64(group)))
}

// spansPrefix reports whether the bounds of a table include any key that begins with the given prefix.
func spansPrefix(t pebble.SSTableInfo, prefix []byte) bool {
	first := t.Smallest.UserKey
	return bytes.Compare(first[:min(len(first), len(prefix))], prefix) <= 0 && bytes.Compare(prefix, endOf(t)) < 0
}

// scrubFile checks the live tables in a file for damage. It returns an error only if the check could not be
// completed. A file has several tables after a range was cut out of it, which may also happen during the
// check.
func (e *pebbleEngine) scrubFile(group raft.GroupID, number uint64, path string, meter filecheck.Meter) (finding filecheck.Finding, abortErr error) {
	if err := e.beginScrub(); err != nil {
		return finding, err
	}
	defer e.scrubs.running.Done()
	meterOrAbort := func(bytes int) error {
		if e.isClosing() {
			abortErr = ErrClosed
		}
		abortErr = cmp.Or(abortErr, meter(bytes))
		return abortErr
	}
	checkedTables := map[pebble.TableNum]bool{}
	for mustRescan := true; mustRescan; {
		mustRescan = false
		levels, err := e.db.SSTables()
		if err != nil {
			return finding, err
		}
		for _, t := range slices.Concat(levels...) {
			if fileNumber(t) != number || checkedTables[t.FileNum] || !mayHold(t, group) {
				continue
			}
			checkedTables[t.FileNum] = true
			cause := e.scrubTable(t, path, meterOrAbort)
			if abortErr != nil {
				return finding, abortErr
			}
			if cause != nil {
				mustRescan = true
				finding = e.handleUnreadable(number, cause, finding)
			}
		}
	}
	return finding, nil
}

// handleUnreadable marks the replicas whose repair will remove the damage from a file, or rewrites a file that has lost no
// record. It returns the given finding, with the result added.
func (e *pebbleEngine) handleUnreadable(file uint64, cause error, finding filecheck.Finding) filecheck.Finding {
	var damage fileDamage
	var markedReplicas []raft.ReplicaKey
	if IsDamage(cause) && e.survivesDamage() {
		err := e.damage.withRepairLock(func() error {
			err := e.stop.Try(func() error { return e.examine(file) })
			damage = e.damage.damageMap.Load().files[file]
			markedReplicas = slices.DeleteFunc(e.damaged().list(), func(id raft.ReplicaKey) bool { return !damage.spans.Overlaps(spanOf(id)) })
			return err
		})
		if err != nil {
			cause = fmt.Errorf("%w: %w", err, cause)
		} else if !damage.exists() {
			return finding // A repair has just removed the damage, or the file was readable when examine read it again.
		}
	}
	switch {
	case len(markedReplicas) > 0:
		finding.Replicas = markedReplicas
	case damage.inFilter:
		e.tryOrWarn(func() error { return e.rewriteFile(file) })
		finding.Cause = cause
		finding.Repaired = len(e.tablesIn(file)) == 0
	case len(e.tablesIn(file)) > 0:
		finding.Cause = cause
	}
	return finding
}

// scrubTable reads all blocks that a table needs from the disk.
func (e *pebbleEngine) scrubTable(t pebble.SSTableInfo, path string, meter filecheck.Meter) error {
	reader, err := e.openTable(path, func(f vfs.File) vfs.File { return filecheck.Uncached(f, meter) })
	if err != nil {
		return err
	}
	defer reader.Close()
	if t.Virtual { // The rest of the file may have damage that no live table covers any more.
		if _, err := readKeys(reader, t.Smallest.UserKey, endOf(t)); err != nil {
			return err
		}
		return scrubSharedBlocks(reader)
	}
	return reader.ValidateBlockChecksums()
}

// scrubSharedBlocks reads the blocks that all tables in a file use, and that a scan of their keys does not touch.
func scrubSharedBlocks(reader *sstable.Reader) error {
	layout, err := reader.Layout()
	if IsDamage(err) {
		return nil // An index block is damaged. The scan has shown that this table does not need it.
	}
	if err != nil {
		return err
	}
	handles := []block.Handle{layout.RangeDel, layout.Properties, layout.BlobReferenceIndex}
	for _, filter := range layout.Filter {
		handles = append(handles, filter.Handle)
	}
	for _, h := range handles {
		if h.Length == 0 {
			continue
		}
		content, err := readBlock(reader, h)
		if err != nil {
			return err
		}
		content.Release()
	}
	return nil
}

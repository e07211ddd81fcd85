package statestore

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
)

// Files lists the files with data of a group, so that they can be checked for damage. If group is 0, it lists all files.
// A check marks damaged replicas if Options.OnDamage allows that. Damage that it finds never stops the store.
func (s nodeStore) Files(group raft.GroupID) (files []filecheck.File, err error) {
	e, ok := s.engine.(*pebbleEngine)
	if !ok {
		return nil, nil
	}
	release, err := e.life.KeepOpen()
	if err != nil {
		return nil, err
	}
	defer release()
	levels, err := e.db.SSTables()
	tables := slices.DeleteFunc(slices.Concat(levels...), func(t pebble.SSTableInfo) bool { return !mayHold(t, group) })
	slices.SortFunc(tables, func(a, b pebble.SSTableInfo) int {
		return cmp.Compare(pebblefiles.FileNumber(a), pebblefiles.FileNumber(b))
	})
	for _, t := range tables {
		if last := len(files) - 1; last >= 0 && files[last].Number == pebblefiles.FileNumber(t) {
			files[last].Bytes += int64(t.Size)
			continue
		}
		number := pebblefiles.FileNumber(t)
		check := func(_ context.Context, meter filecheck.Meter) (filecheck.Finding, error) {
			return e.repairer.scrubFile(group, number, meter)
		}
		files = append(files, filecheck.File{Path: e.files.TablePath(number), Bytes: int64(t.Size), Number: number, Check: check})
	}
	for _, f := range e.files.BlobsOf(tables) {
		check := func(_ context.Context, meter filecheck.Meter) (filecheck.Finding, error) {
			return e.repairer.scrubBlob(f.Number, meter)
		}
		files = append(files, filecheck.File{Path: e.files.BlobPath(f.Number), Bytes: f.Bytes, Number: f.Number, Check: check})
	}
	slices.SortFunc(files, func(a, b filecheck.File) int { return cmp.Compare(a.Number, b.Number) })
	if group == 0 {
		files = append(files, e.filesForOpen()...)
	}
	return files, err
}

// filesForOpen lists the files other than tables that the next Open needs.
func (e *pebbleEngine) filesForOpen() []filecheck.File {
	return append([]filecheck.File{filecheck.FormatFile(e.levels.claim, e.fs, e.damage.dir)}, e.files.Mirrored()...)
}

// mayHold reports whether a table may have data of a group. Group 0 stands for any group.
func mayHold(t pebble.SSTableInfo, group raft.GroupID) bool {
	return group == 0 || spansPrefix(t, binary.BigEndian.AppendUint64(nil, uint64(group)))
}

// spansPrefix reports whether the bounds of a table include any key that begins with the given prefix.
func spansPrefix(t pebble.SSTableInfo, prefix []byte) bool {
	first := t.Smallest.UserKey
	return bytes.Compare(first[:min(len(first), len(prefix))], prefix) <= 0 && bytes.Compare(prefix, pebblefiles.End(t)) < 0
}

// scrubFile checks the live tables in a file for damage. It returns an error only if the check could not be
// completed. A file has several tables after a range was cut out of it, which may also happen during the
// check.
func (r *repairer) scrubFile(group raft.GroupID, number uint64, meter filecheck.Meter) (finding filecheck.Finding, abortErr error) {
	release, err := r.life.KeepOpen()
	if err != nil {
		return finding, err
	}
	defer release()
	meterOrAbort := func(bytes int) error {
		if r.life.isClosing() {
			abortErr = ErrClosed
		}
		abortErr = cmp.Or(abortErr, meter(bytes))
		return abortErr
	}
	checkedTables := map[pebble.TableNum]bool{}
	for mustRescan := true; mustRescan; {
		mustRescan = false
		levels, err := r.db.SSTables()
		if err != nil {
			return finding, err
		}
		for _, t := range slices.Concat(levels...) {
			if pebblefiles.FileNumber(t) != number || checkedTables[t.FileNum] || !mayHold(t, group) {
				continue
			}
			checkedTables[t.FileNum] = true
			cause := r.files.CheckTable(t, meterOrAbort)
			if abortErr != nil {
				return finding, abortErr
			}
			if cause != nil {
				mustRescan = true
				finding = r.handleUnreadable(number, cause, finding)
			}
		}
	}
	return finding, nil
}

// handleUnreadable marks the replicas whose repair will remove the damage from a file, or rewrites a file that has lost no
// record. It returns the given finding, with the result added.
func (r *repairer) handleUnreadable(file uint64, cause error, finding filecheck.Finding) filecheck.Finding {
	var damage pebblefiles.Damage
	var markedReplicas []raft.ReplicaKey
	if IsDamage(cause) && r.damage.SurvivesDamage() {
		err := r.damage.withRepairLock(func() error {
			err := r.life.stop.Try(func() error { return r.damage.examine(file) })
			damage = r.damage.damageMap.Load().files[file]
			markedReplicas = slices.DeleteFunc(r.damage.damaged().list(), func(id raft.ReplicaKey) bool { return !damage.Spans.Overlaps(spanOf(id)) })
			return err
		})
		if err != nil {
			cause = fmt.Errorf("%w: %w", err, cause)
		} else if !damage.Exists() {
			return finding // A repair has just removed the damage, or the file was readable when examine read it again.
		}
	}
	switch {
	case len(markedReplicas) > 0:
		finding.Replicas = markedReplicas
	case damage.InFilter:
		r.damage.tryOrWarn(func() error { return r.rewriteFile(file) })
		finding.Cause = cause
		finding.Repaired = len(r.files.TablesIn(file)) == 0
	case len(r.files.TablesIn(file)) > 0:
		finding.Cause = cause
	}
	return finding
}

// scrubBlob checks a blob file for damage, by reading it from the disk. It returns an error only if the check was
// aborted, because the store closes or because the rate limiter, meter, has returned an error.
func (r *repairer) scrubBlob(number uint64, meter filecheck.Meter) (finding filecheck.Finding, abortErr error) {
	release, err := r.life.KeepOpen()
	if err != nil {
		return finding, err
	}
	defer release()
	reader, cause := r.files.OpenBlob(number, func(f vfs.File) vfs.File {
		return filecheck.Uncached(f, func(bytes int) error {
			abortErr = cmp.Or(r.life.ClosedErr(), meter(bytes))
			return abortErr
		})
	})
	if cause == nil {
		cause = reader.CheckAll()
		reader.Close()
	}
	if cause == nil || abortErr != nil {
		return finding, abortErr
	}
	return r.handleUnreadable(number, cause, finding), nil
}

package statestore

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"sort"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/memtable"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
)

// runBytesMin is the size from which a run, a series of new keys with no stored key among them, gets a file of its own.
// A file costs a sync, so shorter runs share one with their neighbors.
const runBytesMin = 256 << 10

// outliersDivisor limits the keys that are cut off a run to a part of it; see outliersOf.
const outliersDivisor = 8

// ingester writes bulk data (commits with the hint Batch.Bulk) as finished sstables, which Pebble ingests. That bypasses
// Pebble's memtable, and spares most of the data the compactions that would write it again.
type ingester struct {
	db      *pebble.DB
	staging *staging
	damage  *containment
	life    *lifetime
	// writes is buffers.writes.
	writes *sync.RWMutex
	// onDurable is called after each ingest. It must not block.
	onDurable func()
	// runBytes is runBytesMin, or less in tests.
	runBytes int
}

// ingest writes the sorted content of a memtable as finished files, and adds them to Pebble
// atomically and durably. It returns false and changes nothing if the memtable has no long run (see below) or
// the disk has no space for the files. It also returns false near damage, because an ingest has to read
// existing tables, whereas a write to Pebble's memtable does not.
//
// A run is a series of keys with no stored key among them. Pebble puts a file with
// just one run into its last level, where nothing has to be merged with it. A
// flushed memtable cannot go there: it also has the applied record and other keys
// that every commit changes, so it overlaps all earlier files of its replica.
//
// If these files survive a crash, so do all earlier commits. The reason is that each commit writes the applied
// record, so the files overlap any of Pebble's memtables with an earlier commit. Pebble flushes such a memtable before the ingest.
func (in *ingester) ingest(prefix []byte, t *memtable.Table, sorted []memtable.Ref) (done bool, err error) {
	if in.damage.marks.has(splitPrefix(prefix)) {
		return false, nil
	}
	parts, err := in.splitAtRuns(prefix, t, sorted)
	if IsDamage(err) && in.damage.SurvivesDamage() {
		return false, nil
	}
	if err != nil || parts == nil {
		return false, err
	}
	var files []string
	buffer := bufio.NewWriterSize(nil, installWriteBytes)
	for _, part := range parts {
		name := in.staging.fs.PathJoin(in.staging.dir, fmt.Sprintf("bulk-%d.sst", in.staging.lastNumber.Add(1)))
		files = append(files, name)
		if err := in.writeFile(name, buffer, prefix, t, part); err != nil {
			return false, in.abortIngest(files, err)
		}
	}
	in.writes.RLock()
	defer in.writes.RUnlock()
	err = in.life.stop.Try(func() error { return in.db.Ingest(context.Background(), files) })
	if IsDamage(err) && in.damage.SurvivesDamage() {
		in.removeAll(files)
		return false, nil
	}
	if err != nil {
		return false, in.life.fail(fmt.Errorf("ingest: %w", err))
	}
	in.onDurable()
	return true, nil
}

// splitAtRuns divides sorted keys into long runs and the parts between them. It
// returns nil if there is no long run.
func (in *ingester) splitAtRuns(prefix []byte, t *memtable.Table, sorted []memtable.Ref) (parts [][]memtable.Ref, err error) {
	storedKeys, err := in.db.NewIter(nil)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, storedKeys.Close()) }()
	fullKey := bytes.Clone(prefix)
	firstUnassigned := 0 // This is the position of the first key that is not in a part yet.
	for start, end := 0, 0; start < len(sorted); start = max(end, start+1) {
		fullKey = append(fullKey[:prefixBytes], t.RefKey(sorted[start])...)
		hasNextStored := storedKeys.SeekGE(fullKey) && bytes.HasPrefix(storedKeys.Key(), prefix)
		if err := storedKeys.Error(); err != nil {
			return nil, err
		}
		end = len(sorted)
		if hasNextStored {
			nextStored := storedKeys.Key()[prefixBytes:]
			end = start + sort.Search(end-start, func(i int) bool { return bytes.Compare(t.RefKey(sorted[start+i]), nextStored) >= 0 })
		}
		runBytes := 0
		for i := start; i < end && runBytes < in.runBytes; i++ {
			runBytes += t.Entry(sorted[i]).Bytes()
		}
		if runBytes < in.runBytes {
			continue
		}
		head, tail := outliersOf(t, sorted[start:end])
		start += head
		end -= tail
		if firstUnassigned < start {
			parts = append(parts, sorted[firstUnassigned:start])
		}
		parts = append(parts, sorted[start:end])
		firstUnassigned = end
	}
	if parts != nil && firstUnassigned < len(sorted) {
		parts = append(parts, sorted[firstUnassigned:])
	}
	for _, part := range parts {
		fullKey = append(fullKey[:prefixBytes], t.RefKey(part[0])...)
		if err := pebblefiles.CheckSplit(storedKeys, fullKey); err != nil {
			return nil, err
		}
	}
	return parts, nil
}

// outliersOf returns how many keys at the beginning and at the end of a run differ in their first byte from nearly all
// others. In a new replica these are the state machine's own records, which each commit changes. If the run's file had
// them, it would overlap all later files, and their first compaction would write all bulk data again.
func outliersOf(t *memtable.Table, run []memtable.Ref) (head, tail int) {
	firstByte := func(i int) []byte {
		key := t.RefKey(run[i])
		return key[:min(len(key), 1)]
	}
	usual := firstByte(len(run) / 2)
	head = sort.Search(len(run), func(i int) bool { return bytes.Compare(firstByte(i), usual) >= 0 })
	tail = len(run) - sort.Search(len(run), func(i int) bool { return bytes.Compare(firstByte(i), usual) > 0 })
	if head+tail > len(run)/outliersDivisor {
		return 0, 0
	}
	return head, tail
}

// writeFile writes some sorted entries of a memtable to a new file, and syncs it.
func (in *ingester) writeFile(name string, buffer *bufio.Writer, prefix []byte, t *memtable.Table, sorted []memtable.Ref) error {
	file, err := in.staging.fs.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	file = vfs.NewSyncingFile(file, vfs.SyncingFileOptions{BytesPerSync: in.staging.options.BytesPerSync})
	options := in.staging.options.MakeWriterOptions(len(in.staging.options.Levels)-1, in.db.TableFormat())
	options.WritingToLowestLevel = false // Otherwise readers would skip deletions and find the old values.
	buffer.Reset(file)
	writer := sstable.NewWriter(tableFile{file, buffer}, options)
	fullKey := bytes.Clone(prefix)
	for _, r := range sorted {
		entry := t.Entry(r)
		fullKey = append(fullKey[:prefixBytes], t.Key(entry)...)
		if entry.IsDeleted() {
			err = writer.Delete(fullKey)
		} else {
			err = writer.Set(fullKey, t.Value(entry))
		}
		if err != nil {
			break
		}
	}
	return errors.Join(err, writer.Close())
}

// abortIngest handles a failed write. If the disk is only full, it removes the files and
// returns nil, because Pebble's memtable can wait for disk space. Other errors stop the store.
func (in *ingester) abortIngest(files []string, err error) error {
	var fullErr *disk.FullError
	if !errors.As(err, &fullErr) {
		return in.life.fail(fmt.Errorf("write bulk data: %w", err))
	}
	in.removeAll(files)
	return nil
}

func (in *ingester) removeAll(files []string) {
	for _, name := range files {
		_ = in.staging.fs.Remove(name) // The last file may not exist. Open removes any leftovers.
	}
}

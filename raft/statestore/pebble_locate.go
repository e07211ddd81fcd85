package statestore

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
)

// errShared means that no snapshot can remove the damage. To cut a replica out of a table, Pebble reads the table's
// index and the blocks at both ends of the replica.
var errShared = errors.New("the damage is not confined to one replica")

// locate returns the replicas that must be replaced to remove the damage from a table. Pebble only reports the bounds of
// the table, which may span all replicas of the node. If all of them were marked, one bit on each node would leave
// no group with a whole replica.
func (e *pebbleEngine) locate(info pebble.DataCorruptionInfo) ([]raft.ReplicaKey, error) {
	first, last := info.Bounds.Start, info.Bounds.End.Key
	if len(first) < prefixBytes {
		return nil, errShared
	}
	table, live, err := e.liveTable(info.Path, first, last)
	if !live {
		return nil, err // An old view has read a table that was replaced since.
	}
	end := endOf(table)
	if bytes.Compare(end, successor(first[:prefixBytes])) <= 0 {
		return []raft.ReplicaKey{splitPrefix(first)}, nil
	}
	reader, err := e.openTable(info.Path, func(f vfs.File) vfs.File { return f })
	if err != nil {
		if _, live, _ := e.liveTable(info.Path, first, last); !live {
			return nil, nil // A compaction has just deleted it.
		}
		return nil, errShared
	}
	defer reader.Close()
	return unreadableIn(reader, first, end)
}

// endOf returns the first key after a table.
func endOf(t pebble.SSTableInfo) []byte {
	if t.Largest.IsExclusiveSentinel() {
		return t.Largest.UserKey
	}
	return append(bytes.Clone(t.Largest.UserKey), 0)
}

func fileName(t pebble.SSTableInfo) string { return t.BackingSSTNum.String() + ".sst" }

// liveTable finds the table with this file and these bounds. Several tables share a file after a part was cut out.
func (e *pebbleEngine) liveTable(path string, first, last []byte) (table pebble.SSTableInfo, live bool, err error) {
	levels, err := e.db.SSTables()
	for _, t := range slices.Concat(levels...) {
		if bytes.Equal(t.Smallest.UserKey, first) && bytes.Equal(t.Largest.UserKey, last) &&
			fileName(t) == e.fs.PathBase(path) {
			return t, true, nil
		}
	}
	return table, false, err
}

// openTable opens a file for reads that bypass the block cache. They go through the result of wrap.
func (e *pebbleEngine) openTable(path string, wrap func(vfs.File) vfs.File) (*sstable.Reader, error) {
	file, err := e.fs.Open(path)
	if err != nil {
		return nil, err
	}
	readable, err := sstable.NewSimpleReadable(wrap(file))
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	reader, err := sstable.NewReader(context.Background(), readable, e.options.MakeReaderOptions())
	if err != nil {
		return nil, errors.Join(err, readable.Close())
	}
	return reader, nil
}

// unreadableIn reads the keys in [from, end) of a file, and returns the replicas with unreadable blocks. It returns
// errShared if such a block is at the border between two replicas, or if the damage is not in a block of keys.
func unreadableIn(reader *sstable.Reader, from, end []byte) (owners []raft.ReplicaKey, err error) {
	for bytes.Compare(from, end) < 0 {
		prefix, err := readKeys(reader, from, end)
		if err == nil {
			break
		}
		if prefix == nil && len(owners) == 0 {
			prefix = from[:prefixBytes] // The first block of the table has no neighbour before it.
		}
		if prefix == nil || !IsDamage(err) {
			return nil, errShared
		}
		owners = append(owners, splitPrefix(prefix))
		from = successor(prefix)
	}
	if len(owners) == 0 {
		return nil, errShared
	}
	return owners, nil
}

// readKeys reads the keys in [from, end) of a file. It returns the prefix of the last one that it could read, or nil.
func readKeys(reader *sstable.Reader, from, end []byte) (prefix []byte, err error) {
	iter, err := reader.NewIter(sstable.NoTransforms, from, end, sstable.AssertNoBlobHandles)
	if err != nil {
		return nil, err
	}
	for kv := iter.SeekGE(from, 0); kv != nil; kv = iter.Next() {
		prefix = append(prefix[:0], kv.K.UserKey[:prefixBytes]...)
	}
	return prefix, errors.Join(iter.Error(), iter.Close())
}

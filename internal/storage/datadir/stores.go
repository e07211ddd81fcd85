package datadir

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Replicas lists the replicas that have a log. A replica's log is always created before its state.
func Replicas(log *logstore.Store) (keys []raft.ReplicaKey) {
	for _, record := range log.Replicas() {
		keys = append(keys, record.ID)
	}
	return keys
}

// FileLister returns the function for filecheck.Options.List, which lists the files with data of a group. For group 0 it
// lists all files, including those of the log.
func FileLister(log *logstore.Store, states *statestore.Store) func(context.Context, raft.GroupID) ([]filecheck.File, error) {
	flush := func(ctx context.Context, key raft.ReplicaKey) (raft.Index, error) {
		return flushState(ctx, states, key)
	}
	return func(ctx context.Context, group raft.GroupID) ([]filecheck.File, error) {
		stateFiles, err := states.ForNode.Files(group)
		if err != nil || group != 0 {
			return stateFiles, err
		}
		logFiles, err := log.ForNode.Files(ctx, flush)
		return append(stateFiles, logFiles...), err
	}
}

// AppliedIndexReader returns the function for logstore.Options.Applied, which reports the last entry that each replica has
// applied. The log is opened before the state store, so the function briefly opens that store itself.
func AppliedIndexReader(fs vfs.FS, dataDir string) func([]raft.ReplicaKey) (map[raft.ReplicaKey]logstore.Applied, error) {
	return func(replicas []raft.ReplicaKey) (map[raft.ReplicaKey]logstore.Applied, error) {
		states, err := OpenStatesQuietly(fs, dataDir, func() []raft.ReplicaKey { return replicas })
		if err != nil {
			return nil, err
		}
		applied := make(map[raft.ReplicaKey]logstore.Applied)
		for _, key := range replicas {
			state := states.Replica(key)
			index, term, _, _ := state.Applied() // The index is 0 if the record is unreadable.
			if _, isFromSnapshot, err := state.SnapshotMark(); isFromSnapshot || err != nil {
				term = 0
			}
			applied[key] = logstore.Applied{Index: index, Term: term}
		}
		return applied, states.Close()
	}
}

// flushState flushes the state of a replica to the disk, and returns the applied index that is then durable. It gives
// up after flushWait, because a flush needs room on the disk.
func flushState(ctx context.Context, states *statestore.Store, key raft.ReplicaKey) (raft.Index, error) {
	const flushWait, flushPoll = time.Minute, 50 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, flushWait)
	defer cancel()
	state := states.Replica(key)
	applied, _, _, err := state.Applied()
	if err == nil {
		err = states.AsyncFlush()
	}
	for ; err == nil; err = tick.Sleep(ctx, flushPoll) {
		if durable, err := state.DurableApplied(); err != nil || durable >= applied {
			return durable, err
		}
	}
	return 0, fmt.Errorf("flush the state of group %d: %w", key.Group, err)
}

// OpenStatesQuietly opens a state store without logging or callbacks. If the store marks any damage, the node finds the
// marks when it opens the store later.
func OpenStatesQuietly(fs vfs.FS, dataDir string, replicas func() []raft.ReplicaKey) (*statestore.Store, error) {
	states, err := statestore.Open(statestore.Options{
		Dir: filepath.Join(dataDir, StateDir), FS: fs, Logger: slog.New(slog.DiscardHandler),
		OnFatal: func(error) {}, OnDamage: func(raft.ReplicaKey) {}, Replicas: replicas,
	})
	if err != nil {
		return nil, WrapError(dataDir, err)
	}
	return states, nil
}

// WrapError adds the data dir to an error, unless the error already names a file in it.
func WrapError(dir string, err error) error {
	if strings.Contains(err.Error(), filepath.Clean(dir)+string(filepath.Separator)) {
		return err
	}
	return fmt.Errorf("data dir %s: %w", dir, err)
}

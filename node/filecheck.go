package node

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
)

// checkedFile is the file in the data dir that records how far the files have been checked.
const checkedFile = "checked"

// fileCheck is the result of reading the node's files.
type fileCheck = filecheck.Pass

// openFileCheck starts the background check, which reads nothing until it has a period. The stores and the record of
// failures must be open.
func (n *Node) openFileCheck() {
	n.stores.checker = filecheck.New(filecheck.Options{
		FS:        disk.Private(vfs.Default),
		Path:      filepath.Join(n.options.DataDir, checkedFile),
		Logger:    n.logger,
		List:      n.stores.files,
		Alarm:     n.stores.logDamaged,
		OnProblem: n.noteFileProblem,
	})
	n.life.running.Go(func() { n.stores.checker.Run(n.life.ctx) })
}

// files lists the files with the state of a group. For group 0 it lists all files, including those of the log.
func (s *stores) files(ctx context.Context, group raft.GroupID) ([]filecheck.File, error) {
	states, err := s.states.Files(group)
	if err != nil || group != 0 {
		return states, err
	}
	log, err := s.log.Files(ctx, s.flushState)
	return append(states, log...), err
}

// alarmChecker implements logstore.Options.OnDamage.
func (s *stores) alarmChecker() {
	select {
	case s.logDamaged <- struct{}{}:
	default:
	}
}

// appliedIn implements logstore.Options.Applied. The log opens before the state store, so the result opens that store
// itself for a moment.
func appliedIn(fs vfs.FS, dataDir string) func([]raft.ReplicaKey) (map[raft.ReplicaKey]logstore.Applied, error) {
	return func(replicas []raft.ReplicaKey) (map[raft.ReplicaKey]logstore.Applied, error) {
		states, err := openStatesQuietly(fs, dataDir, func() []raft.ReplicaKey { return replicas })
		if err != nil {
			return nil, err
		}
		applied := make(map[raft.ReplicaKey]logstore.Applied)
		for _, key := range replicas {
			state := states.Replica(key)
			index, term, _, _ := state.Applied() // The index is 0 if the record is unreadable.
			if _, installed, err := state.SnapshotMark(); installed || err != nil {
				term = 0
			}
			applied[key] = logstore.Applied{Index: index, Term: term}
		}
		return applied, states.Close()
	}
}

// flushState implements logstore.FlushState. It gives up after flushWait, because a flush needs room on the disk.
func (s *stores) flushState(ctx context.Context, key raft.ReplicaKey) (raft.Index, error) {
	const flushWait, flushPoll = time.Minute, 50 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, flushWait)
	defer cancel()
	state := s.states.Replica(key)
	applied, _, _, err := state.Applied()
	if err == nil {
		err = s.states.AsyncFlush()
	}
	for ; err == nil; err = tick.Sleep(ctx, flushPoll) {
		if durable, err := state.DurableApplied(); err != nil || durable >= applied {
			return durable, err
		}
	}
	return 0, fmt.Errorf("flush the state of group %d: %w", key.Group, err)
}

// setFileCheckPeriod sets how often the node reads all its files, with immediate effect. 0 means never.
func (n *Node) setFileCheckPeriod(d time.Duration) { n.stores.checker.SetPeriod(d) }

// checkFiles reads the files of a group now, or all files for group 0. Calls take turns, and fail with
// filecheck.ErrBusy if too many wait. progress may be nil.
func (n *Node) checkFiles(ctx context.Context, group raft.GroupID, progress func(done, total int64)) (fileCheck, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.life.ctx, cancel)()
	return n.stores.checker.Check(ctx, group, progress)
}

// lastFileCheck returns the last complete pass over all files, or zero if there was none. It survives restarts.
func (n *Node) lastFileCheck() fileCheck { return n.stores.checker.Last() }

// fileProblems lists the files that are damaged, missing or unreadable now, and that the node could not repair.
// It survives restarts.
func (n *Node) fileProblems() []filecheck.Problem { return n.stores.checker.Problems() }

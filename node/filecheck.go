package node

import (
	"context"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/filecheck"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
)

// fileCheckResult is the result of reading the node's files.
type fileCheckResult = filecheck.Pass

// openFileCheck starts the background check, which is idle until setFileCheckPeriod is called. The stores and the
// record of failures must be open.
func (n *Node) openFileCheck() {
	n.stores.checker = filecheck.New(filecheck.Options{
		FS:        disk.Private(vfs.Default),
		Path:      filepath.Join(n.options.DataDir, datadir.CheckedFile),
		Logger:    n.logger,
		List:      datadir.FileLister(n.stores.log, n.stores.states),
		Alarm:     n.stores.logDamaged,
		OnProblem: n.damage.NoteFileProblem,
	})
	n.life.running.Go(func() { n.stores.checker.Run(n.life.ctx) })
}

// alarmChecker tells the file checker that the log store has found damage. It implements logstore.Options.OnDamage.
func (s *stores) alarmChecker() {
	wakeup.Send(s.logDamaged)
}

// setFileCheckPeriod sets how often the node reads all its files, with immediate effect. 0 means never.
func (n *Node) setFileCheckPeriod(d time.Duration) { n.stores.checker.SetPeriod(d) }

// checkFiles reads the files of a group now, or all files for group 0. Calls run one at a
// time, and fail with filecheck.ErrBusy if too many wait. progress may be nil.
func (n *Node) checkFiles(ctx context.Context, group raft.GroupID, progress func(done, total int64)) (fileCheckResult, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.life.ctx, cancel)()
	return n.stores.checker.Check(ctx, group, progress)
}

// lastFileCheck returns the last complete pass over all files, or zero if there was none. It survives restarts.
func (n *Node) lastFileCheck() fileCheckResult { return n.stores.checker.LastPass() }

// fileProblems lists the files that are damaged, missing or unreadable now, and that the node could not repair.
// The list survives restarts.
func (n *Node) fileProblems() []filecheck.Problem { return n.stores.checker.Problems() }

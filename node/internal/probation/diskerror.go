package probation

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// If a disk error has stopped a node, the node does not count as healthy after its restart. It is put on probation at
// once (other nodes lead its groups for a while), and reports a warning until it has checked all its files.

const (
	// markTimeout is how long a stopping node waits for a failing disk to write datadir.DiskErrorMark.
	markTimeout = time.Second

	causeDiskError  = "a disk error"
	causeDamagedLog = "a damaged log"
)

// MarkDiskError tries to create datadir.DiskErrorMark. If the disk refuses even that, the next
// start counts an ordinary crash.
func MarkDiskError(dir string, logger *slog.Logger) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := errors.Join(os.WriteFile(filepath.Join(dir, datadir.DiskErrorMark), nil, 0o600), disk.SyncDir(vfs.Default, dir)); err != nil {
			logger.Warn("could not record the disk error for the next start", "error", err)
		}
	}()
	select {
	case <-done:
	case <-time.After(markTimeout):
	}
}

// uncheckedDiskError returns the cause of a disk error if the node has not read all its
// files since, and otherwise "".
func (m *Monitor) uncheckedDiskError() string {
	checkedAt := m.Files.LastPass().Began
	for _, f := range *m.Failures.latest.Load() {
		if storedtext.IsDiskFailure(f.Cause) && checkedAt.Before(f.At) && !f.At.After(time.Now()) {
			return f.Cause
		}
	}
	return ""
}

// CheckAfterDiskError reads all files after a disk error, even if the background check is off.
func (m *Monitor) CheckAfterDiskError(ctx context.Context) {
	if m.uncheckedDiskError() == "" {
		return
	}
	if _, err := m.Files.Check(ctx, 0 /* all groups */, nil); err != nil && ctx.Err() == nil {
		m.Logger.Warn("could not check the files after a disk error", "error", err)
	}
}

// DiskErrorWarnings reports a disk error until the files have been checked.
func (m *Monitor) DiskErrorWarnings() []string {
	if cause := m.uncheckedDiskError(); cause != "" {
		return []string{"it has restarted after " + cause + ", and has not checked all its files yet"}
	}
	return nil
}

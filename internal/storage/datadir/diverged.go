package datadir

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// divergedBytesMax limits how much of DivergedFile an error repeats.
const divergedBytesMax = 1024

// MarkIfDiverged takes the fatal error of the replicas in dir. If one has another history than its leader, it durably
// marks dir, and adds advice to the error. Without the mark, a supervisor would restart the program until a snapshot
// has overwritten that history.
func MarkIfDiverged(fs vfs.FS, dir string, cause error) error {
	if !errors.Is(cause, raft.ErrConflictsCommitted) {
		return cause
	}
	explained := explainDivergence(dir, cause)
	if err := disk.WriteFile(fs, fs.PathJoin(dir, DivergedFile), []byte(cause.Error()+"\n")); err != nil {
		return fmt.Errorf("%w. Do not start it again: it could not be marked: %w", explained, err)
	}
	return explained
}

// CheckNotDiverged returns an error if MarkIfDiverged has marked dir. It changes nothing, and must be called before the
// stores are opened.
func CheckNotDiverged(fs vfs.FS, dir string) error {
	path := fs.PathJoin(dir, DivergedFile)
	file, err := fs.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return WrapError(dir, err)
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, divergedBytesMax))
	if err != nil {
		return WrapError(dir, err)
	}
	return explainDivergence(dir, fmt.Errorf("cannot start while %s exists: %s", path, strings.TrimSpace(string(text))))
}

func explainDivergence(dir string, cause error) error {
	return fmt.Errorf("%w. Some node has probably run on an older copy of its data. Keep %s, which may have the only copy "+
		"of acknowledged writes, and follow docs/runbooks/diverged.md", cause, dir)
}

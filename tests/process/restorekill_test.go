//go:build process && long

package process

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestNodesAreKilledDuringARestore kills two of three nodes once one of them has stored part of the backup in table
// files. They must replay their logs from that point, the restore must continue, and all replicas must end up with the
// same keys and versions.
func TestNodesAreKilledDuringARestore(t *testing.T) {
	// The documents are several times as large as the group's write buffer.
	const count = 30_000
	source := processes.Bootstrap(t, 1, cluster.Shape{Replicas: 1})
	fillCollections(t, source, count, func(i int) []string { return []string{"SET", documentKey(i), document(i)} })
	dir := filepath.Join(t.TempDir(), "backup")
	runBackup(t, source, "create", dir, "--rate", "0")
	source.Kill(0)

	target := processes.Bootstrap(t, 3, cluster.Shape{Groups: 1})
	restoreCommand := target.StartCommand("backup", "restore", dir, "--temp", t.TempDir())
	wait.NoError(t, func() error {
		if files, err := filepath.Glob(filepath.Join(target.Nodes[0].DataDir, "state/pebble/*.sst")); len(files) < 3 && restoreCommand.IsRunning() {
			return errors.Join(errors.New("node 1 has not stored any files"), err)
		}
		return nil
	})
	if !restoreCommand.IsRunning() {
		_, stderr, code := restoreCommand.Wait(wait.Deadline)
		t.Fatalf("the restore ended before a node was killed: exit %d: %s", code, stderr)
	}
	for i := range 2 {
		target.Kill(i)
	}
	target.StartAll()
	if _, stderr, code := restoreCommand.Wait(5 * time.Minute); code != 0 {
		t.Fatalf("flotilla backup restore: exit %d: %s", code, stderr)
	}
	target.Settle()
	if keys := checkReplicasEqual(t, target); keys != count {
		t.Errorf("%d keys were restored, want %d", keys, count)
	}
	target.MustVerify()
}

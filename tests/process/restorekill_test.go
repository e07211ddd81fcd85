//go:build process

package process

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestNodesAreKilledDuringARestore kills two of three nodes when one of them has stored a part of the backup as finished
// files. They replay their logs from there, the restore continues, and all replicas end with the same keys and versions.
func TestNodesAreKilledDuringARestore(t *testing.T) {
	const count = 30_000 // documents, several times as much as the write buffer of the one group holds
	from := startCluster(t, 1, "--replicas=1")
	fillCollections(t, from, count, func(i int) []string { return []string{"SET", documentKey(i), document(i)} })
	dir := filepath.Join(t.TempDir(), "backup")
	flotillaBackup(t, "create", dir, "--rate", "0", "--server", from.servers())
	from.nodes[0].Kill()

	to := startCluster(t, 3, "--groups=1")
	restoring := processes.Begin(t, product(t), "backup", "restore", dir, "--temp", t.TempDir(), "--server", to.servers())
	processes.Eventually(t, 2*time.Minute, func() error {
		if files, err := filepath.Glob(filepath.Join(to.dataDir(0), "state/pebble/*.sst")); len(files) < 3 && restoring.Runs() {
			return errors.Join(errors.New("node 1 has not stored any files"), err)
		}
		return nil
	})
	if !restoring.Runs() {
		_, stderr, code := restoring.Wait(time.Second)
		t.Fatalf("the restore ended before a node was killed: exit %d: %s", code, stderr)
	}
	for i := range 2 {
		to.nodes[i].Kill()
	}
	for i := range 2 {
		to.start(i)
	}
	for i := range 2 {
		to.waitReady(i)
	}
	if _, stderr, code := restoring.Wait(5 * time.Minute); code != 0 {
		t.Fatalf("flotilla backup restore: exit %d: %s", code, stderr)
	}
	if keys := sameReplicas(t, to); keys != count {
		t.Errorf("%d keys were restored, want %d", keys, count)
	}
}

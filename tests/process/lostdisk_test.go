//go:build process

package process

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestAnEmptyDiskUnderTheOldName restarts the node that ran init with an empty data directory. It must say why it waits,
// and then get all data without an order about nodes.
func TestAnEmptyDiskUnderTheOldName(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16, Groups: 4})
	const keys = 200
	kv := c.Client()
	for i := range keys {
		if _, err := kv.Put(t.Context(), fmt.Sprint("key", i), fmt.Append(nil, "value", i)); err != nil {
			t.Fatal(err)
		}
	}
	c.SetSetting("replace-after", "1h")
	clusterID, oldID := c.Map().ClusterId, c.ID(0)
	c.Kill(0)
	if err := os.RemoveAll(c.Nodes[0].DataDir); err != nil {
		t.Fatal(err)
	}
	c.Start(0)

	const reason = "the new node waits for replace-after (1h0m0s), until "
	c.Process(0).WaitLine(reason, wait.Deadline)
	for i := range 2 {
		wait.NoError(t, func() error {
			if stdout, stderr, _ := c.Run("status", "--server", c.GRPC(i)); !strings.Contains(stdout+stderr, reason) {
				return fmt.Errorf("the status at %s says\n%s%s", c.Nodes[i].Name, stdout, stderr)
			}
			return nil
		})
	}
	if code, text := c.HTTPGet(0, "/healthz"); code != http.StatusOK {
		t.Errorf("/healthz says %d %q, so Kubernetes would restart the node", code, text)
	}
	if code, text := c.HTTPGet(0, "/readyz?exclude=quorum"); code == http.StatusOK || !strings.Contains(text, "belongs to node 1") {
		t.Errorf("/readyz says %d %q, want the reason for the wait", code, text)
	}
	wantFailure(t, []string{"init", "--server", c.GRPC(0)}, "already")
	if stdout := c.MustRun("init", "--wait", "--server", strings.Join(c.Servers(), ",")); !strings.Contains(stdout, clusterID) {
		t.Errorf("init --wait says %q, want the cluster %s", stdout, clusterID)
	}

	c.MustRun("settings", "set", "replace-after", "2s")
	c.WaitReady(0)
	wait.For(t, "the old record is removed", func() bool { return len(c.Map().Nodes) == 3 && c.ID(0) != oldID })
	c.MustRun("status", "--check", "--wait", "2m")
	c.MustVerify()
	c.Kill(1) // Each majority now needs the new node.
	for i := range keys {
		if item, err := kv.Get(t.Context(), fmt.Sprint("key", i)); err != nil || string(item.Value) != fmt.Sprint("value", i) {
			t.Fatalf("key%d has the value %q (%v)", i, item.Value, err)
		}
	}
}

// TestALateMountIsNotOverwritten puts the old directory at the path of its successor, once while that waits for its name,
// and once after it has joined. It needs processes, because a store that has failed never releases its locks.
func TestALateMountIsNotOverwritten(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16, Groups: 4})
	mountPoint := c.Nodes[2].DataDir
	mountLate := func(awaitSuccessor func()) {
		volume, hidden := filepath.Join(t.TempDir(), "volume"), filepath.Join(t.TempDir(), "hidden")
		c.Kill(2)
		if err := os.Rename(mountPoint, volume); err != nil {
			t.Fatal(err)
		}
		before := storeChecksums(t, volume)
		c.Start(2)
		awaitSuccessor()
		successor := c.Process(2)
		successor.Signal(syscall.SIGSTOP) // A mount is one step.
		if err := errors.Join(os.Rename(mountPoint, hidden), os.Rename(volume, mountPoint)); err != nil {
			t.Fatal(err)
		}
		successor.Signal(syscall.SIGCONT)
		if code := successor.WaitExit(wait.Deadline); code != 1 || !successor.HasPrinted("has the data of another node now") {
			t.Errorf("the node exits with %d, want 1 and the reason:\n%s", code, successor.Tail(10))
		}
		if after := storeChecksums(t, mountPoint); !maps.Equal(before, after) {
			t.Fatalf("the volume had the files\n%v\nand now has\n%v", before, after)
		}
		c.Kill(2)
	}

	mountLate(func() { c.Process(2).WaitLine("the new node waits for replace-after", wait.Deadline) })
	c.Start(2)
	c.WaitReady(2)
	c.MustRun("status", "--check", "--wait", "2m")
	c.MustVerify()

	c.SetSetting("replace-after", "2s")
	mountLate(func() {
		c.WaitReady(2)
		c.MustRun("status", "--check", "--wait", "2m")
	})
}

// storeChecksums returns the checksums of all files in the stores of a data directory.
func storeChecksums(t *testing.T, dir string) map[string]uint32 {
	t.Helper()
	sums := make(map[string]uint32)
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || filepath.Dir(path) == "." {
			return err
		}
		content, err := os.ReadFile(filepath.Join(dir, path))
		sums[path] = crc32.ChecksumIEEE(content)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return sums
}

//go:build process

package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// fillDisk grows a ballast file in dir until at most freeBytesMax bytes are free on the disk, and returns the file's path.
func fillDisk(t *testing.T, dir string, freeBytesMax int64) (ballast string) {
	t.Helper()
	ballast = filepath.Join(dir, "ballast")
	file, err := os.OpenFile(ballast, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	chunk := make([]byte, 1<<20)
	hasPreallocated := false
	for len(chunk) > 0 {
		var disk syscall.Statfs_t
		if err := syscall.Statfs(dir, &disk); err != nil {
			t.Fatal(err)
		}
		free := int64(disk.Bavail) * disk.Bsize
		if free <= freeBytesMax {
			break
		}
		if bulkBytes := free - freeBytesMax - 32<<20; bulkBytes > 0 && !hasPreallocated {
			// Allocate most of the space at once, and leave room for the file system's own metadata.
			hasPreallocated = true
			syscall.Fallocate(int(file.Fd()), 0, 0, bulkBytes)
			if _, err := file.Seek(0, io.SeekEnd); err != nil {
				t.Fatal(err)
			}
			continue
		}
		_, err := file.Write(chunk[:min(int64(len(chunk)), free-freeBytesMax)])
		switch {
		case errors.Is(err, syscall.ENOSPC):
			chunk = chunk[:len(chunk)/2] // retry with smaller writes, until not even one byte fits
		case err != nil:
			t.Fatal(err)
		}
	}
	if err := file.Sync(); err != nil {
		t.Fatal(err)
	}
	return ballast
}

// makeRoom deletes the ballast. It syncs the directory, because the space is free only once the deletion is durable.
func makeRoom(t *testing.T, disk, ballast string) {
	t.Helper()
	dir, err := os.Open(disk)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Remove(ballast), dir.Sync(), dir.Close()); err != nil {
		t.Fatal(err)
	}
}

// TestFullDisk fills the disk of one node under load. The node must keep running, even if it is restarted on the full
// disk, and the other nodes must accept writes. Once there is space again, the node catches up. No acknowledged write
// is lost.
func TestFullDisk(t *testing.T) { fillOneDisk(t, memoryDisk(t, 1<<30)) }

func fillOneDisk(t *testing.T, disk string) {
	c := processes.New(t, 3)
	c.Nodes[2].DataDir = filepath.Join(disk, "n3")
	c.Bootstrap(len(c.Nodes), cluster.Shape{})
	client := c.Redis(0)
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	waitWriters := startCounterLoad(ctx, client, counterKeyNames(8))
	bench := c.StartCommand("bench", "--server", c.GRPC(0), "--duration", "1h", "-o", "json",
		"--clients", "16", "--reads", "0", "--keys", "20000", "--value-size", "4096", "--keep")
	waitApplied(t, c, 500)

	fillDisk(t, disk, 16<<20)
	waitWarning(t, c, "the disk is full")
	waitApplied(t, c, 500) // the other nodes keep serving
	ballast := fillDisk(t, disk, 0)
	waitApplied(t, c, 500)
	c.Kill(2)
	c.Start(2) // on a full disk
	waitApplied(t, c, 500)
	requireRunning(t, c)

	makeRoom(t, disk, ballast)
	c.WaitReady(2)
	waitApplied(t, c, 500)
	stop()
	longestGap, increments := checkWriters(t, client, waitWriters())
	bench.Interrupt()
	if result := waitBench(t, bench, wait.Deadline); result.Failed > 0 {
		t.Errorf("%d of %d requests of flotilla bench failed", result.Failed, result.Ops)
	}
	waitCaughtUp(t, c, 2)
	keys := checkReplicasEqual(t, c)
	t.Logf("%d increments, longest gap %s; %d keys, equal on all nodes", increments, longestGap, keys)
}

// waitWarning waits until the output of flotilla status contains text.
func waitWarning(t *testing.T, c *processes.Cluster, text string) {
	t.Helper()
	wait.NoError(t, func() error {
		stdout, stderr, _ := c.Run("status", "--server", c.GRPC(0))
		if !strings.Contains(stdout, text) {
			return fmt.Errorf("the status does not say %q:\n%s%s", text, stdout, stderr)
		}
		return nil
	})
}

// requireRunning fails the test if any node has exited.
func requireRunning(t *testing.T, c *processes.Cluster) {
	t.Helper()
	for i, n := range c.Nodes {
		if !c.IsRunning(i) {
			t.Fatalf("%s has ended:\n%s", n.Name, c.Process(i).Tail(20))
		}
	}
}

// memoryDisk mounts a tmpfs of the given size. It needs the right to mount, but no extra tools.
func memoryDisk(t *testing.T, bytes int64) (dir string) {
	t.Helper()
	return mount(t, "-t", "tmpfs", "-o", fmt.Sprint("size=", bytes), "tmpfs")
}

// mount mounts a file system at a new folder until the test ends.
func mount(t *testing.T, args ...string) (dir string) {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("SKIPPED a full disk: only root may mount one")
	}
	dir = t.TempDir()
	if out, err := exec.Command("mount", append(args, dir)...).CombinedOutput(); err != nil {
		t.Skipf("SKIPPED a full disk: none can be mounted here: %v %s", err, out)
	}
	t.Cleanup(func() {
		if out, err := exec.Command("umount", dir).CombinedOutput(); err != nil {
			t.Errorf("umount: %v\n%s", err, out)
		}
	})
	return dir
}

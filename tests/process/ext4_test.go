//go:build process && long

package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// smallDisk mounts an ext4 file system of the given size. Unlike tmpfs, ext4 needs space for its own metadata, and
// frees space with a delay.
func smallDisk(t *testing.T, bytes int64) (dir string) {
	t.Helper()
	needProgram(t, "mkfs.ext4")
	image := filepath.Join(t.TempDir(), "image")
	file, err := os.Create(image)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(file.Truncate(bytes), file.Close()); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("mkfs.ext4", "-q", "-m", "0", image).CombinedOutput(); err != nil {
		t.Fatalf("mkfs.ext4: %v\n%s", err, out)
	}
	return mount(t, "-o", "loop", image)
}

// TestFullDiskOfExt4 runs the scenario of TestFullDisk on ext4, which a production server would use.
func TestFullDiskOfExt4(t *testing.T) { fillOneDisk(t, smallDisk(t, 1<<30)) }

// TestFullDisks fills the disks of all nodes at once. No node may exit. Writes of new data are refused with a clear
// error, while reads and deletes keep working, even after all nodes restart on full disks. Writes resume once deletes
// or the operator have freed space.
func TestFullDisks(t *testing.T) {
	const keys, valueBytes = 6000, 16 << 10
	c := processes.New(t, 3)
	var disks []string
	for i := range c.Nodes {
		disks = append(disks, smallDisk(t, 512<<20))
		c.Nodes[i].DataDir = filepath.Join(disks[i], "data")
	}
	c.Bootstrap(len(c.Nodes), cluster.Shape{})
	client, ctx := c.Redis(0), context.Background()
	key := func(i int) string { return fmt.Sprintf("key-%d", i) }
	// The value must not compress, or deleting it would free no space.
	randomBytes := make([]byte, valueBytes)
	fillRandom(randomBytes, 0)
	value := string(randomBytes)
	pipeline := func(from, to int, command func(redis.Pipeliner, string)) {
		t.Helper()
		for ; from < to; from += 100 {
			_, err := client.Pipelined(ctx, func(p redis.Pipeliner) error {
				for i := from; i < min(from+100, to); i++ {
					command(p, key(i))
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	pipeline(0, keys, func(p redis.Pipeliner, k string) { p.Set(ctx, k, value, 0) })

	wantRead := func(phase string) {
		t.Helper()
		wait.NoError(t, func() error {
			got, err := client.Get(ctx, key(keys-1)).Result()
			if err == nil && got != value {
				t.Fatalf("%s: %d bytes were read, %d written", phase, len(got), len(value))
			}
			return err
		})
	}
	checkWriteRefused := func(phase string) error {
		err := client.Set(ctx, "new", "v", 0).Err()
		if err == nil {
			return errors.New(phase + ": new data was accepted")
		}
		if !strings.HasPrefix(err.Error(), "OOM ") || !strings.Contains(err.Error(), "no space left on the nodes of group") {
			return fmt.Errorf("%s: refused with %w", phase, err)
		}
		return nil
	}
	wantWriteRefused := func(phase string) {
		t.Helper()
		wait.NoError(t, func() error { return checkWriteRefused(phase) })
	}
	wantWriteAccepted := func(phase string) {
		t.Helper()
		wait.NoError(t, func() error {
			if err := client.Set(ctx, "new", "v", 0).Err(); err != nil {
				return fmt.Errorf("%s: %w", phase, err)
			}
			return nil
		})
	}
	deleteKeys := func(from, to int) {
		t.Helper()
		pipeline(from, to, func(p redis.Pipeliner, k string) { p.Del(ctx, k) })
	}

	// Leave less free space than a node keeps in reserve. Deletes alone must then free enough space for new writes.
	// The nodes also free space by themselves when they trim their logs, so each attempt fills the disks again.
	wait.NoError(t, func() error {
		for _, disk := range disks {
			fillDisk(t, disk, 110<<20)
		}
		if status, _, _ := c.Run("status", "--server", c.GRPC(0)); !strings.Contains(status, "refuse new data") {
			return fmt.Errorf("the status does not say that writes are refused:\n%s", status)
		}
		return checkWriteRefused("below the reserve")
	})
	wantRead("below the reserve")
	deleteKeys(0, keys-1000)
	wantWriteAccepted("after deletes")

	// Now no space at all is free.
	var ballasts []string
	for _, disk := range disks {
		ballasts = append(ballasts, fillDisk(t, disk, 0))
	}
	wantWriteRefused("on full disks")
	waitWarning(t, c, "refuse new data")
	wantRead("on full disks")
	if _, err := client.Pipelined(ctx, func(p redis.Pipeliner) error {
		// Together, these deletes are far larger than the largest write of new data that a full disk accepts.
		for i := range 5000 {
			p.Del(ctx, fmt.Sprintf("a-long-key-that-was-never-written-%d", i))
		}
		return nil
	}); err != nil {
		t.Fatal("many deletes on full disks: ", err)
	}
	deleteKeys(keys-1000, keys-900)
	for range 2 {
		c.KillAll()
		c.StartAll()
		wantRead("started on full disks")
		wantWriteRefused("started on full disks")
		deleteKeys(keys-900, keys-800)
	}
	deleteKeys(keys-800, keys-100)
	wait.NoError(t, func() error {
		if size := tableBytes(t, c.Nodes[0].DataDir); size > 200*valueBytes {
			return fmt.Errorf("100 keys are left, and the state takes %d bytes", size)
		}
		return nil
	})
	requireRunning(t, c)

	for i, disk := range disks {
		makeRoom(t, disk, ballasts[i])
	}
	wantWriteAccepted("with room")
	wantRead("with room")
	requireRunning(t, c)
	for i := range c.Nodes {
		c.Stop(i)
		c.Start(i)
		c.WaitReady(i)
	}
	checkReplicasEqual(t, c)
}

// tableBytes returns the total size of the tables and blob files in a data dir.
func tableBytes(t *testing.T, dir string) (bytes int64) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "state", "pebble", "[0-9]*.*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if info, err := os.Stat(name); err == nil { // it may be gone by now
			bytes += info.Size()
		}
	}
	return bytes
}

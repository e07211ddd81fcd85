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

// smallDisk mounts an ext4 of so many bytes. Unlike a tmpfs, it needs room for its own records, and gives room back late.
func smallDisk(t *testing.T, bytes int64) (dir string) {
	t.Helper()
	needs(t, "mkfs.ext4")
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

// TestFullDiskOfExt4 is TestFullDisk on a file system that servers have.
func TestFullDiskOfExt4(t *testing.T) { fillOneDisk(t, smallDisk(t, 1<<30)) }

// TestFullDisks fills the disks of all nodes together. No node ends: new data is refused
// and says why, reads and deletes go on, also after all were started again on full
// disks. Room comes back by deletes and by making some, and writes with it.
func TestFullDisks(t *testing.T) {
	const keys, value = 6000, 16 << 10
	c := processes.New(t, 3)
	var disks []string
	for i := range c.Nodes {
		disks = append(disks, smallDisk(t, 512<<20))
		c.Nodes[i].DataDir = filepath.Join(disks[i], "data")
	}
	c.Found(len(c.Nodes), cluster.Shape{})
	client, ctx := c.Redis(0), context.Background()
	key := func(i int) string { return fmt.Sprintf("key-%d", i) }
	wrote := strings.Repeat("v", value)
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
	pipeline(0, keys, func(p redis.Pipeliner, k string) { p.Set(ctx, k, wrote, 0) })

	reads := func(when string) {
		t.Helper()
		wait.NoError(t, func() error {
			got, err := client.Get(ctx, key(keys-1)).Result()
			if err == nil && got != wrote {
				t.Fatalf("%s: %d bytes were read, %d written", when, len(got), len(wrote))
			}
			return err
		})
	}
	refuses := func(when string) {
		t.Helper()
		wait.NoError(t, func() error {
			err := client.Set(ctx, "new", "v", 0).Err()
			if err == nil {
				return errors.New(when + ": new data is taken")
			}
			if !strings.HasPrefix(err.Error(), "OOM ") || !strings.Contains(err.Error(), "no space left on the nodes of group") {
				return fmt.Errorf("%s: refused with %w", when, err)
			}
			return nil
		})
	}
	takes := func(when string) {
		t.Helper()
		wait.NoError(t, func() error {
			if err := client.Set(ctx, "new", "v", 0).Err(); err != nil {
				return fmt.Errorf("%s: %w", when, err)
			}
			return nil
		})
	}
	deletes := func(from, to int) {
		t.Helper()
		pipeline(from, to, func(p redis.Pipeliner, k string) { p.Del(ctx, k) })
	}

	// The reserve is left, and deletes alone have to give room back.
	for _, disk := range disks {
		fill(t, disk, 110<<20)
	}
	refuses("below the reserve")
	warns(t, c, "refuse new data")
	reads("below the reserve")
	deletes(0, keys-1000)
	takes("after deletes")

	// Nothing at all is left.
	var ballasts []string
	for _, disk := range disks {
		ballasts = append(ballasts, fill(t, disk, 0))
	}
	refuses("on full disks")
	reads("on full disks")
	if _, err := client.Pipelined(ctx, func(p redis.Pipeliner) error {
		for i := range 5000 { // far more than a full disk takes of new data at once
			p.Del(ctx, fmt.Sprintf("a-long-key-that-was-never-written-%d", i))
		}
		return nil
	}); err != nil {
		t.Fatal("many deletes on full disks: ", err)
	}
	deletes(keys-1000, keys-900)
	for range 2 {
		c.KillAll()
		c.StartAll()
		reads("started on full disks")
		refuses("started on full disks")
		deletes(keys-900, keys-800)
	}
	deletes(keys-800, keys-100)
	wait.NoError(t, func() error {
		if size := tableBytes(t, c.Nodes[0].DataDir); size > 200*value {
			return fmt.Errorf("100 keys are left, and the state takes %d bytes", size)
		}
		return nil
	})
	runs(t, c)

	for i, disk := range disks {
		makeRoom(t, disk, ballasts[i])
	}
	takes("with room")
	reads("with room")
	runs(t, c)
	for i := range c.Nodes {
		c.Stop(i)
		c.Start(i)
		c.WaitReady(i)
	}
	sameReplicas(t, c)
}

// tableBytes is how much of the state of a data dir is in tables and blob files.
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

//go:build chaos

package chaos

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// smallDisk mounts a new ext4 file system. It skips the test if that is not possible.
func smallDisk(t *testing.T, bytes int64) (dir string) {
	t.Helper()
	if _, err := exec.LookPath("mkfs.ext4"); err != nil || os.Getuid() != 0 {
		t.Skip("SKIPPED a disk that is really full: needs root and mkfs.ext4")
	}
	image, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	file, err := os.Create(image)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(file.Truncate(bytes), file.Close(), run("mkfs.ext4 -q -m 0 "+image)); err != nil {
		t.Fatal(err)
	}
	if err := run("mount -o loop " + image + " " + dir); err != nil {
		t.Skipf("SKIPPED a disk that is really full: %v", err)
	}
	t.Cleanup(func() {
		if err := run("umount " + dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// fill uses up all space of a disk.
func fill(dir string) (ballast string, err error) {
	ballast = filepath.Join(dir, "ballast")
	file, err := os.Create(ballast)
	if err != nil {
		return "", err
	}
	end := int64(0)
	for chunk := int64(64 << 20); chunk >= 4096; {
		switch err := syscall.Fallocate(int(file.Fd()), 0, end, chunk); {
		case err == nil:
			end += chunk
		case errors.Is(err, syscall.ENOSPC):
			chunk /= 2
		default:
			return "", errors.Join(err, file.Close())
		}
	}
	return ballast, file.Close()
}

// TestDiskReallyFull fills the disk of one node under load. The node must keep
// running, the others must accept writes, and the node must catch up when there
// is space again.
func TestDiskReallyFull(t *testing.T) {
	disk := smallDisk(t, 1<<30)
	const victim = 2
	r := newRunner(t, clusterOptions{nodes: 3, disks: map[int]string{victim: disk}}, "go test -tags chaos ./tests/chaos -count=1 -v -run TestDiskReallyFull")
	r.startEpoch()
	ballast, err := fill(disk)
	if !r.must(err) {
		return
	}
	r.logEvent("disk-full", r.cluster.Nodes[victim].Name, "not a block is free")
	r.injected["disk-full"]++
	for range 20 { // preallocated files still have space for a while
		r.must(r.flood(256, 64<<10))
	}
	r.checkServing()
	if !r.cluster.IsRunning(victim) {
		t.Error("the node with the full disk has ended")
	}
	r.must(os.Remove(ballast))
	r.waitRecovered(time.Now(), "a full disk")
	r.checkEpoch()
	if !r.failed() {
		r.finish()
	}
	r.summary(t, "a disk that is really full: 3 nodes on "+r.cluster.network.String())
}

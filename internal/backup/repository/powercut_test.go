package repository

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// namesOnDisk tracks which directory entries would survive a power failure. An entry survives if it
// existed at the last sync of its directory.
type namesOnDisk struct {
	// mu guards the fields below.
	mu     sync.Mutex
	synced map[string]bool
	// shouldFail selects the file or directory whose next sync fails.
	shouldFail func(name string) bool
	hasFailed  bool
}

// intercept routes a repository's syncs through n.
func (n *namesOnDisk) intercept(r *Repository) {
	d := r.files.(dir)
	d.fsync = n.fsync
	r.files = d
}

func (n *namesOnDisk) fsync(f *os.File) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	folder := filepath.Clean(f.Name())
	if n.shouldFail != nil && n.shouldFail(folder) {
		n.shouldFail, n.hasFailed = nil, true
		return syscall.EIO
	}
	entries, err := os.ReadDir(folder)
	if err != nil {
		// f is a regular file. Syncing it makes no directory entry durable.
		return nil
	}
	for _, e := range entries {
		n.synced[filepath.Join(folder, e.Name())] = true
	}
	return nil
}

// cutPower removes all entries that were never synced.
func (n *namesOnDisk) cutPower(t *testing.T, root string) {
	t.Helper()
	err := filepath.WalkDir(root, func(name string, e fs.DirEntry, err error) error {
		if err != nil || name == root || n.synced[name] {
			return err
		}
		if err := os.RemoveAll(name); err != nil || !e.IsDir() {
			return err
		}
		return fs.SkipDir
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestAFailedSyncIsNotABackup makes a backup fail because a directory cannot be synced. The next backup
// finds the files of the failed one, and may reuse them. Once it has succeeded, a power failure must not
// lose any file that it needs.
func TestAFailedSyncIsNotABackup(t *testing.T) {
	failures := 0
	for n := range 16 {
		root := filepath.Join(t.TempDir(), "backups")
		data := sampleData(1, 3<<20)
		disk := &namesOnDisk{synced: make(map[string]bool)}
		backup := func(name string) error {
			r, err := Create(t.Context(), root, Options{})
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			disk.intercept(r)
			unlock, err := r.Lock(t.Context())
			if err != nil {
				return err
			}
			defer unlock()
			w := r.NewStream(t.Context())
			_, err = w.Write(data)
			s, errClose := w.Close()
			if err := errors.Join(err, errClose); err != nil {
				return err
			}
			return r.Save(t.Context(), name, map[string]Stream{"data": s})
		}
		syncsLeft := n
		disk.shouldFail = func(name string) bool { syncsLeft--; return syncsLeft < 0 && !strings.Contains(name, "incomplete/") }
		if err := backup("first"); (err != nil) != disk.hasFailed {
			t.Fatalf("a sync has failed: %v, but the backup returned %v", disk.hasFailed, err)
		}
		if disk.hasFailed {
			failures++
		}
		disk.shouldFail = nil
		if err := backup("second"); err != nil {
			t.Fatal(err)
		}
		disk.cutPower(t, root)
		r, err := Open(t.Context(), root, Options{})
		if err != nil {
			t.Fatalf("after sync %d failed and the power was cut, Open returned %v", n, err)
		}
		var second map[string]Stream
		if err := r.Load(t.Context(), "second", &second); err != nil {
			t.Errorf("after sync %d failed and the power was cut, loading the second backup returned %v", n, err)
		} else if got, err := read(t, r, second["data"]); err != nil || string(got) != string(data) {
			t.Errorf("sync %d fails: the second backup is damaged: %v", n, err)
		}
		_ = r.Close()
	}
	if failures < 10 {
		t.Errorf("only %d syncs have failed, want at least 10", failures)
	}
}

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

// namesOnDisk knows which names in a directory survive a power failure: those that were there when their
// folder was last synced.
type namesOnDisk struct {
	mu     sync.Mutex // guards all below
	synced map[string]bool
	fails  func(name string) bool // the next sync of such a file or folder fails
	failed bool
}

// use makes a repository in a directory sync its files here.
func (n *namesOnDisk) use(r *Repository) {
	d := r.files.(dir)
	d.fsync = n.fsync
	r.files = d
}

func (n *namesOnDisk) fsync(f *os.File) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	folder := filepath.Clean(f.Name())
	if n.fails != nil && n.fails(folder) {
		n.fails, n.failed = nil, true
		return syscall.EIO
	}
	entries, err := os.ReadDir(folder)
	if err != nil {
		return nil // a file. It gets its name after this
	}
	for _, e := range entries {
		n.synced[filepath.Join(folder, e.Name())] = true
	}
	return nil
}

// cutPower removes what the disk does not have.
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

// TestAFailedSyncIsNotABackup: a backup fails because the name of a piece, a record or a folder cannot be
// synced. The next backup finds these files. When it is stored, a power failure must not take any of them.
func TestAFailedSyncIsNotABackup(t *testing.T) {
	failures := 0
	for n := range 16 {
		root := filepath.Join(t.TempDir(), "backups")
		data := content(1, 3<<20)
		disk := &namesOnDisk{synced: make(map[string]bool)}
		backup := func(name string) error {
			r, err := Create(t.Context(), root, Options{})
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			disk.use(r)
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
		left := n
		disk.fails = func(name string) bool { left--; return left < 0 && !strings.Contains(name, "incomplete/") }
		if err := backup("first"); (err != nil) != disk.failed {
			t.Fatalf("a sync has failed: %v, the backup: %v", disk.failed, err)
		}
		if disk.failed {
			failures++
		}
		disk.fails = nil
		if err := backup("second"); err != nil {
			t.Fatal(err)
		}
		disk.cutPower(t, root)
		r, err := Open(t.Context(), root, Options{})
		if err != nil {
			t.Fatalf("sync %d fails: %v", n, err)
		}
		var second map[string]Stream
		if err := r.Load(t.Context(), "second", &second); err != nil {
			t.Errorf("sync %d fails: %v", n, err)
		} else if got, err := read(t, r, second["data"]); err != nil || string(got) != string(data) {
			t.Errorf("sync %d fails: the second backup is damaged: %v", n, err)
		}
		_ = r.Close()
	}
	if failures < 10 {
		t.Errorf("only %d syncs have failed", failures)
	}
}

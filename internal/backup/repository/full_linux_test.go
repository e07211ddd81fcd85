package repository

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// TestAFullDisk needs root, because it mounts a small tmpfs.
func TestAFullDisk(t *testing.T) {
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=8m"); err != nil {
		t.Skip("cannot mount a small disk:", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	r, err := Create(t.Context(), dir, Options{Key: testKey})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	unlock := mustLock(t, r)
	small := sampleData(1, 2<<20)
	s := write(t, r, small)
	save(t, r, "one", s)

	w := r.NewStream(t.Context())
	_, _ = w.Write(sampleData(2, 20<<20))
	_, err = w.Close()
	if !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), dir+"/pieces/") {
		t.Errorf("error %v, want one that names the file and the reason", err)
	}
	if leftovers, err := os.ReadDir(filepath.Join(dir, incompleteFolder)); err != nil || len(leftovers) > 0 {
		t.Errorf("incomplete files were left: %v, %v", leftovers, err)
	}
	unlock()
	if freed, err := r.Sweep(t.Context()); err != nil || freed < 1<<20 {
		t.Errorf("Sweep freed %d bytes with the error %v, want the pieces of the failed backup freed", freed, err)
	}
	wantContent(t, r, s, small)
	save(t, r, "two", write(t, r, sampleData(3, 2<<20)))
	if names, err := r.Names(t.Context()); err != nil || !slices.Equal(names, []string{"one", "two"}) {
		t.Errorf("got the records %q and the error %v, want one and two", names, err)
	}
}

func TestWithoutPermission(t *testing.T) {
	if os.Getuid() == 0 {
		t.Skip("root may write everywhere")
	}
	dir := t.TempDir()
	r, err := Create(t.Context(), dir, Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	before := listTree(t, dir)
	if err := os.Chmod(dir, 0o500); err != nil {
		t.Fatal(err)
	}
	_, err = r.Lock(t.Context())
	if !errors.Is(err, os.ErrPermission) || !strings.Contains(err.Error(), dir) {
		t.Errorf("error %v, want one that names the directory", err)
	}
	if err := os.Chmod(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if after := listTree(t, dir); !slices.Equal(before, after) {
		t.Errorf("the files changed from %q to %q", before, after)
	}
}

package rsm

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// dirWith returns a new directory with one file.
func dirWith(t *testing.T, path string) string {
	dir := t.TempDir()
	name := filepath.Join(dir, path)
	if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte("the owner's"), 0o600)); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestANewDirWithATakenNameIsRefused(t *testing.T) {
	for _, path := range []string{"log/syslog", "state/install/a", "checked", "decisions", "decisions.tmp"} {
		dir := dirWith(t, path)
		host, err := Open(Options{Cluster: "c", Self: 1, Dir: dir, Addr: "127.0.0.1:0"})
		if err == nil {
			err = host.Close()
		}
		if entries, _ := os.ReadDir(dir); !errors.Is(err, disk.ErrForeign) || len(entries) != 1 {
			t.Errorf("with %s, Open returns %v and leaves %v", path, err, entries)
		}
	}
}

// Programs may also open a store by itself.
func TestAStoreDeletesNoFilesOfOthers(t *testing.T) {
	dir := dirWith(t, "install/setup.sh")
	store, err := statestore.Open(statestore.Options{Dir: dir, OnFatal: func(error) {}})
	if err == nil {
		err = store.Close()
	}
	if _, statErr := os.Stat(filepath.Join(dir, "install/setup.sh")); !errors.Is(err, disk.ErrForeign) || statErr != nil {
		t.Errorf("Open returns %v, and the file: %v", err, statErr)
	}
}

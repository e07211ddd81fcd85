package rsm

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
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

// A link that changes its target stands for a volume that is mounted over the directory of a running host.
func TestAHostLeavesALateVolumeAlone(t *testing.T) {
	volume, below, dir := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "dir")
	mount := func(target string) {
		if err := errors.Join(os.Symlink(target, dir+".new"), os.Rename(dir+".new", dir)); err != nil {
			t.Fatal(err)
		}
	}
	openAt := func(target string) *Host {
		mount(target)
		host, err := Open(Options{Self: 1, Dir: dir, Addr: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		return host
	}
	if err := openAt(volume).Close(); err != nil {
		t.Fatal(err)
	}
	host := openAt(below)
	defer host.Close()
	mount(volume)
	wait.For(t, "the host stops", func() bool { return errors.Is(host.Err(), datadir.ErrExchanged) })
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

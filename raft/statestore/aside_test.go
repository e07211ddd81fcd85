package statestore

import (
	"errors"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

// twoReplicaOptions returns the options of a store that survives damage, and has the replicas 2/1 and 3/1.
func twoReplicaOptions(t *testing.T, fs vfs.FS) Options {
	o := testOptions(t, fs)
	o.OnDamage = func(raft.ReplicaKey) {}
	o.Replicas = func() []raft.ReplicaKey { return []raft.ReplicaKey{key(2, 1), key(3, 1)} }
	return o
}

// closedStoreWithFile returns a disk with a store, and the path of its Pebble file with the given prefix.
func closedStoreWithFile(t *testing.T, prefix string) (_ *vfs.MemFS, path string) {
	fs := vfs.NewCrashableMem()
	s := openTest(t, twoReplicaOptions(t, fs))
	put(t, s.Replica(key(2, 1)), 1, "a=1")
	put(t, s.Replica(key(3, 1)), 1, "b=2")
	closeTest(t, s)
	names, _ := fs.List("state/pebble")
	for _, name := range names {
		if strings.HasPrefix(name, prefix) {
			return fs, "state/pebble/" + name
		}
	}
	t.Fatalf("no file %s* among %v", prefix, names)
	return nil, ""
}

func storeWithoutManifest(t *testing.T) *vfs.MemFS {
	fs, manifest := closedStoreWithFile(t, "MANIFEST-")
	if err := errors.Join(fs.Remove(manifest), disk.SyncDir(fs, "state/pebble")); err != nil {
		t.Fatal(err)
	}
	return fs
}

// openOrSetAside opens a store as its owner would.
func openOrSetAside(t *testing.T, fs vfs.FS) *Store {
	t.Helper()
	s, err := Open(twoReplicaOptions(t, fs))
	if !errors.As(err, new(*DamagedError)) {
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	if _, err := SetAside(twoReplicaOptions(t, fs)); err != nil {
		t.Fatal(err)
	}
	return openTest(t, twoReplicaOptions(t, fs))
}

func hasTablesAside(fs vfs.FS) bool {
	names, _ := fs.List("state/aside/1")
	return strings.Contains(strings.Join(names, " "), ".sst")
}

// TestACrashWhileAStoreIsSetAside crashes before each write, with and without a power cut. The replicas must never seem
// to be empty, and the old tables must stay.
func TestACrashWhileAStoreIsSetAside(t *testing.T) {
	fs := storeWithoutManifest(t)
	crashes := make(chan vfs.FS, 1000)
	s := openOrSetAside(t, errorfs.Wrap(fs, observer(func(errorfs.Op) error {
		crashes <- afterPowerCut(fs)
		crashes <- fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
		return nil
	})))
	closeTest(t, s)
	close(crashes)
	for crashed := range crashes {
		s := openOrSetAside(t, crashed)
		_, indexErr := s.Replica(key(2, 1)).Index()
		_, _, getErr := s.Replica(key(3, 1)).Get([]byte("b"))
		if !IsDamage(indexErr) || !IsDamage(getErr) || len(s.Damaged()) != 2 || !hasTablesAside(crashed) {
			t.Fatalf("reads return %v and %v, %v are marked, and the files are\n%s", indexErr, getErr, s.Damaged(), crashed)
		}
		closeTest(t, s)
	}
}

func TestTheOldStoreStaysUntilAllCopiesAreConfirmed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		fs := storeWithoutManifest(t)
		mark, chunks, text := sourceSnapshot(t)
		s := openOrSetAside(t, fs)
		step := func(what string, err error, wantKept bool) {
			t.Helper()
			time.Sleep(time.Minute)
			if err != nil || hasTablesAside(fs) != wantKept {
				t.Errorf("after %s: error %v, and the old store is kept: %v", what, err, !wantKept)
			}
		}
		step("the first copy", install(s.Replica(key(2, 1)), mark, chunks), true)
		second := s.Replica(key(3, 1))
		step("an unconfirmed copy", errors.Join(second.SetUnconfirmed(true), install(second, mark, chunks)), true)
		closeTest(t, s)
		s = openOrSetAside(t, fs)
		defer closeTest(t, s)
		step("a restart", nil, true)
		step("its confirmation", s.Replica(key(3, 1)).SetUnconfirmed(false), false)
		wantContent(t, s.Replica(key(3, 1)), text)
	})
}

func TestOnlyStoresThatWereSetAsideAreDeleted(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		fs := storeWithoutManifest(t)
		if err := errors.Join(disk.MakeDir(fs, "state/aside/1"), disk.WriteFile(fs, "state/aside/1/mine", nil)); err != nil {
			t.Fatal(err)
		}
		mark, chunks, _ := sourceSnapshot(t)
		s := openOrSetAside(t, fs)
		defer closeTest(t, s)
		if err := errors.Join(install(s.Replica(key(2, 1)), mark, chunks), install(s.Replica(key(3, 1)), mark, chunks)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		names, _ := fs.List("state/aside")
		if _, err := fs.Stat("state/aside/1/mine"); err != nil || len(names) != 1 {
			t.Errorf("the directory has %q (%v), want only the operator's files", names, err)
		}
	})
}

// TestAStoreThatWasNotMovedStaysWhole leaves the same files as a crash before the move.
func TestAStoreThatWasNotMovedStaysWhole(t *testing.T) {
	fs, _ := closedStoreWithFile(t, "MANIFEST-")
	_, err := SetAside(twoReplicaOptions(t, errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpRename && op.Path == "state/pebble" {
			return syscall.EBUSY
		}
		return nil
	}))))
	if !errors.Is(err, syscall.EBUSY) {
		t.Fatalf("SetAside returned %v, want the error of the move", err)
	}
	s := openTest(t, twoReplicaOptions(t, fs))
	defer closeTest(t, s)
	if damaged := s.Damaged(); len(damaged) > 0 {
		t.Fatalf("%v are marked as damaged", damaged)
	}
	wantContent(t, s.Replica(key(2, 1)), "a=1")
}

func TestDamagedOptionsAreWrittenAgain(t *testing.T) {
	for _, damage := range [][2]string{{"comparer=leveldb", "comparer=meveldb"}, {"[Options]", "ZOptions]"}, {"wal_dir=\n", "wal_dir=J"}} {
		fs, path := closedStoreWithFile(t, "OPTIONS-")
		if err := disk.WriteFile(fs, path, []byte(strings.Replace(string(fileText(t, fs, path)), damage[0], damage[1], 1))); err != nil {
			t.Fatal(err)
		}
		s := openTest(t, testOptions(t, fs))
		wantContent(t, s.Replica(key(2, 1)), "a=1")
		closeTest(t, s)
	}
}

func TestABadSectorInTheManifestIsDamage(t *testing.T) {
	fs, manifest := closedStoreWithFile(t, "MANIFEST-")
	_, err := Open(testOptions(t, errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Path == manifest {
			return syscall.EIO
		}
		return nil
	}))))
	if !errors.As(err, new(*DamagedError)) {
		t.Errorf("Open returned %v, want a DamagedError", err)
	}
}

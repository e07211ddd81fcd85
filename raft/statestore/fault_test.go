package statestore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/raft"
)

// afterPowerCut returns a copy of a disk with only the data that was synced.
func afterPowerCut(fs *vfs.MemFS) *vfs.MemFS {
	return fs.CrashClone(vfs.CrashCloneCfg{RNG: rand.New(rand.NewPCG(1, 1))})
}

// observer sees every write operation on a disk and can make it fail.
type observer func(op errorfs.Op) error

func (o observer) String() string { return "observer" }

func (o observer) MaybeError(op errorfs.Op) error {
	if op.Kind.ReadOrWrite() != errorfs.OpIsWrite {
		return nil
	}
	return o(op)
}

// sourceSnapshot returns the snapshot stream of a replica with some keys.
func sourceSnapshot(t *testing.T) (mark raft.SnapshotMark, chunks [][]byte, content string) {
	t.Helper()
	s := OpenModel(NewModel(), nil)
	r := s.Replica(key(2, 1))
	var pairs []string
	for i := range 30 {
		pairs = append(pairs, fmt.Sprintf("new%02d=%s", i, strings.Repeat("v", 20<<10)))
	}
	put(t, r, 500, pairs...)
	snapshot, err := r.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	for {
		chunk, err := snapshot.Next()
		if err == io.EOF {
			return snapshot.Mark, chunks, strings.Join(pairs, " ")
		}
		if err != nil {
			t.Fatal(err)
		}
		chunks = append(chunks, bytes.Clone(chunk))
	}
}

func install(r *Replica, mark raft.SnapshotMark, chunks [][]byte) error {
	in := r.NewInstall(mark)
	for _, chunk := range chunks {
		if err := in.Add(chunk); err != nil {
			return err
		}
	}
	return in.Finish()
}

// TestPowerCutDuringInstall simulates a power failure before each write operation of an
// install. Afterwards the store must have either the old state as of its last flush or the
// complete new state. If Finish has returned, it must have the new state.
func TestPowerCutDuringInstall(t *testing.T) {
	mark, chunks, content := sourceSnapshot(t)
	mem := vfs.NewCrashableMem()
	var isRecording atomic.Bool
	var clones []*vfs.MemFS
	var mu sync.Mutex
	installFinished := make(chan struct{})
	o := testOptions(t, errorfs.Wrap(mem, observer(func(op errorfs.Op) error {
		if isRecording.Load() {
			if op.Kind == errorfs.OpCreate && path.Dir(op.Path) == "state/pebble" && path.Ext(op.Path) == ".sst" {
				// This is a flush, which Finish must wait for. Delay it, so that the test
				// notices if Finish does not wait.
				select {
				case <-installFinished:
				case <-time.After(200 * time.Millisecond):
				}
			}
			mu.Lock()
			defer mu.Unlock()
			clones = append(clones, afterPowerCut(mem))
		}
		return nil
	})))
	s := openTest(t, o)
	r, other := s.Replica(key(2, 7)), s.Replica(key(3, 1))
	put(t, other, 8, "other=1")
	put(t, r, 9, "old=flushed")
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	put(t, r, 10, "old=unflushed")
	isRecording.Store(true)
	if err := install(r, mark, chunks); err != nil {
		t.Fatal(err)
	}
	isRecording.Store(false)
	finalDisk := afterPowerCut(mem)
	close(installFinished)
	closeTest(t, s)
	oldStates, newStates := 0, 0
	check := func(n int, clone *vfs.MemFS, wasFinished bool) {
		s := openTest(t, testOptions(t, clone))
		defer closeTest(t, s)
		r := s.Replica(key(2, 7))
		index, _, _, err := r.Applied()
		if err != nil {
			t.Fatal(err)
		}
		got := fmtContent(t, r)
		switch {
		case index == 9 && got == "old=flushed" && !wasFinished, index == 10 && got == "old=unflushed" && !wasFinished:
			oldStates++
		case index == 500 && got == content:
			newStates++
			if _, ok, err := r.SnapshotMark(); err != nil || !ok {
				t.Errorf("power cut %d: the new state has no snapshot mark (error: %v)", n, err)
			}
		default:
			t.Errorf("power cut %d has left index %d with %.60q, want the old state or the new one", n, index, got)
		}
		wantContent(t, s.Replica(key(3, 1)), "other=1")
		if leftovers, err := clone.List("state/install"); err != nil || len(leftovers) != 0 {
			t.Errorf("power cut %d: the files %v are left after a restart (error: %v)", n, leftovers, err)
		}
	}
	for n, clone := range clones {
		check(n, clone, false /* wasFinished */)
	}
	check(len(clones), finalDisk, true /* wasFinished */)
	if oldStates == 0 || newStates == 0 {
		t.Errorf("%d cuts left the old state and %d the new one, want some of each", oldStates, newStates)
	}
}

func fmtContent(t *testing.T, r *Replica) string { return content(t, r.NewIter(nil, nil)) }

// TestDestroyIsDurable simulates a power failure right after a Destroy, with data
// that was flushed and data that was not.
func TestDestroyIsDurable(t *testing.T) {
	for _, flushed := range []bool{true, false} {
		mem := vfs.NewCrashableMem()
		s := openTest(t, testOptions(t, mem))
		r := s.Replica(key(2, 1))
		put(t, r, 1, "a=1")
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
		put(t, r, 2, "b=1")
		if flushed {
			if err := s.Flush(); err != nil {
				t.Fatal(err)
			}
		}
		if err := r.Destroy(); err != nil {
			t.Fatal(err)
		}
		crashedDisk := afterPowerCut(mem)
		closeTest(t, s)
		s = openTest(t, testOptions(t, crashedDisk))
		wantContent(t, s.Replica(key(2, 1)), "")
		if index, _, _, err := s.Replica(key(2, 1)).Applied(); err != nil || index != 0 {
			t.Errorf("with flushed=%v, the applied index after Destroy and a power cut is %d (error: %v), want 0", flushed, index, err)
		}
		closeTest(t, s)
	}
}

// TestFailedDiskStopsTheStoreOnce lets the disk fail at the n-th write operation
// of a run with flushes and installs. The store must stop and report it once.
// After a power failure, a consistent earlier state must be left, with everything
// that was reported as durable.
func TestFailedDiskStopsTheStoreOnce(t *testing.T) {
	mark, chunks, content := sourceSnapshot(t)
	for _, failure := range []struct {
		name  string
		err   error
		match func(errorfs.Op) bool
	}{
		{"disk is full", syscall.ENOSPC, func(errorfs.Op) bool { return true }},
		{"fsync fails", syscall.EIO, func(op errorfs.Op) bool {
			return op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData
		}},
	} {
		for _, n := range []int64{1, 2, 3, 5, 8, 12, 20, 30} {
			var opsUntilFailure atomic.Int64
			opsUntilFailure.Store(1 << 40)
			mem := vfs.NewCrashableMem()
			var calls atomic.Int64
			fatal := make(chan struct{})
			o := testOptions(t, errorfs.Wrap(mem, observer(func(op errorfs.Op) error {
				if failure.match(op) && opsUntilFailure.Add(-1) <= 0 {
					return failure.err
				}
				return nil
			})))
			o.OnFatal = func(error) {
				if calls.Add(1) == 1 {
					close(fatal)
				}
			}
			s := openTest(t, o)
			opsUntilFailure.Store(n)
			var durableIndex atomic.Int64
			go churn(s, mark, chunks, &durableIndex, fatal)
			select {
			case <-fatal:
			case <-time.After(testDeadline):
				t.Fatalf("%s at %d: OnFatal was not called", failure.name, n)
			}
			reportedDurable := durableIndex.Load()
			clone := afterPowerCut(mem)
			if err := s.Close(); err == nil {
				t.Errorf("%s at operation %d: the store closes without an error", failure.name, n)
			}
			s = openTest(t, testOptions(t, clone))
			r := s.Replica(key(2, 7))
			index, _, _, err := r.Applied()
			if err != nil || int64(index) < reportedDurable {
				t.Errorf("%s at operation %d: the applied index is %d (error: %v), although %d was reported as durable", failure.name, n, index, err, reportedDurable)
			}
			if _, installed, _ := r.SnapshotMark(); installed {
				wantContent(t, r, content)
			}
			closeTest(t, s)
			if calls.Load() != 1 {
				t.Errorf("%s at %d: OnFatal was called %d times", failure.name, n, calls.Load())
			}
		}
	}
}

// churn uses a store until its disk fails. It may stay blocked in the store forever.
func churn(s *Store, mark raft.SnapshotMark, chunks [][]byte, durableIndex *atomic.Int64, stop <-chan struct{}) {
	r := s.Replica(key(2, 7))
	for index := mark.Index; ; index += 10 {
		select {
		case <-stop:
			return
		default:
		}
		mark.Index = index
		b := r.NewBatch()
		b.Set([]byte("k"), make([]byte, 1000))
		b.SetApplied(index-1, 1 /* term */, membership())
		if b.Commit() != nil || s.Flush() != nil {
			return
		}
		durableIndex.Store(int64(index - 1))
		if install(r, mark, chunks) != nil {
			return
		}
		durableIndex.Store(int64(index))
	}
}

func TestInstallTablesAreRemovedByAbort(t *testing.T) {
	fs := vfs.NewMem()
	s := openTest(t, testOptions(t, fs))
	defer closeTest(t, s)
	mark, chunks, _ := sourceSnapshot(t)
	in := s.Replica(key(2, 1)).NewInstall(mark)
	if err := in.Add(chunks[0]); err != nil {
		t.Fatal(err)
	}
	if files, _ := fs.List("state/install"); len(files) == 0 {
		t.Fatal("the install has not written a file yet")
	}
	if err := in.Abort(); err != nil {
		t.Fatal(err)
	}
	if files, _ := fs.List("state/install"); len(files) != 0 {
		t.Errorf("Abort has left the files %v behind", files)
	}
	wantContent(t, s.Replica(key(2, 1)), "")
}

// The end of an incoming table is written and synced only when the table is closed. If that fails,
// the install must report this failure, and must not give the table to Pebble.
func TestAnInstallFailsIfItsTableCannotBeWritten(t *testing.T) {
	mark, chunks, _ := sourceSnapshot(t)
	for _, kind := range []errorfs.OpKind{errorfs.OpFileWrite, errorfs.OpFileSyncData} {
		o := testOptions(t, errorfs.Wrap(vfs.NewMem(), observer(func(op errorfs.Op) error {
			if op.Kind == kind && strings.Contains(op.Path, "install") {
				return syscall.EIO
			}
			return nil
		})))
		o.OnFatal = func(error) {}
		s := openTest(t, o)
		if err := install(s.Replica(key(2, 1)), mark, chunks); !errors.Is(err, syscall.EIO) {
			t.Errorf("operation %v fails, and the install returns %v", kind, err)
		}
		if err := s.Close(); err == nil {
			t.Errorf("operation %v fails, and the store closes without an error", kind)
		}
	}
}

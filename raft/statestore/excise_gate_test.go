package statestore

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// openWithHeldManifest opens a store. After a call of hold, writes to its manifest wait until release is called.
func openWithHeldManifest(t *testing.T) (s *Store, hold, release func()) {
	var isHeld atomic.Bool
	released := make(chan struct{})
	s = openTest(t, testOptions(t, errorfs.Wrap(vfs.NewMem(), observer(func(op errorfs.Op) error {
		if isHeld.Load() && strings.Contains(op.Path, "MANIFEST") {
			<-released
		}
		return nil
	}))))
	return s, func() { isHeld.Store(true) }, func() { close(released) }
}

// TestASnapshotWaitsForAnExcise makes a snapshot that needs a memtable, after the excise has decided what to flush.
func TestASnapshotWaitsForAnExcise(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, hold, release := openWithHeldManifest(t)
		defer closeTest(t, s)
		e, r, other := s.engine.(*pebbleEngine), s.Replica(key(2, 1)), s.Replica(key(3, 1))
		put(t, r, 1, "b=old")
		put(t, other, 1, "b=other")
		flush(t, s)
		put(t, r, 2, "a=new")
		if err := e.drain(); err != nil {
			t.Fatal(err)
		}
		hold()
		var running sync.WaitGroup
		running.Go(func() {
			if err := e.exciser.ingestOver(span.Of(r.key([]byte("b")), r.key([]byte("c"))), nil); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
		var snapshot *Snapshot
		running.Go(func() { snapshot, _ = r.Snapshot() })
		synctest.Wait()
		unrelated, err := other.Snapshot() // The snapshots of other replicas do not wait.
		if err != nil {
			t.Fatal(err)
		}
		closeTest(t, unrelated)
		release()
		running.Wait()
		if snapshot == nil || snapshot.Mark.Index != 2 {
			t.Fatalf("got the snapshot %+v, want one at index 2", snapshot)
		}
		closeTest(t, snapshot)
	})
}

// TestASnapshotIsClosedAfterAnExcise checks the order of the steps. Pebble's panic needs a race for one of its locks,
// which a test cannot arrange.
func TestASnapshotIsClosedAfterAnExcise(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, hold, release := openWithHeldManifest(t)
		defer closeTest(t, s)
		r := s.Replica(key(2, 1))
		put(t, r, 1, "a=1")
		snapshot, err := r.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		inPebble := snapshot.raw.(pebbleSnapshot).snapshot
		hold()
		destroyed := make(chan error)
		go func() { destroyed <- r.Destroy() }()
		synctest.Wait()
		closeTest(t, snapshot)
		if isClosed(inPebble) {
			t.Error("Pebble's snapshot was closed during the excise")
		}
		release()
		if err := <-destroyed; err != nil {
			t.Fatal(err)
		}
		if !isClosed(inPebble) {
			t.Error("Pebble's snapshot is still open after the excise")
		}
	})
}

// isClosed reports whether Pebble refuses to read a snapshot, which it does with a panic.
func isClosed(snapshot *pebble.EventuallyFileOnlySnapshot) (closed bool) {
	defer func() { closed = recover() != nil }()
	iter, _ := snapshot.NewIter(nil)
	_ = iter.Close()
	return false
}

package statestore

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// needsSpace reports whether an operation can fail on a full disk.
func needsSpace(op errorfs.Op) bool {
	switch op.Kind {
	case errorfs.OpCreate, errorfs.OpLink, errorfs.OpRename, errorfs.OpMkdirAll, errorfs.OpFileWrite, errorfs.OpFileWriteAt:
		return true
	}
	return false
}

// fillingDisk returns a disk that counts the operations that need space while the flag armed is set. From
// the n-th one on, they fail as on a full disk. wasFull reports whether an operation has failed because of
// that.
func fillingDisk(n int64) (fs vfs.FS, armed, wasFull *atomic.Bool) {
	armed = new(atomic.Bool)
	wasFull = new(atomic.Bool)
	var opsNeedingSpace atomic.Int64
	return errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if armed.Load() && needsSpace(op) && opsNeedingSpace.Add(1) >= n {
			wasFull.Store(true)
			return syscall.ENOSPC
		}
		return nil
	})), armed, wasFull
}

// TestAFullDiskIsWaitedFor fills the disk at the n-th operation that needs space,
// during flushes and an incoming snapshot, and frees space later. The store then
// continues, and all commits are there.
func TestAFullDiskIsWaitedFor(t *testing.T) {
	mark, chunks, content := sourceSnapshot(t)
	hitFullDisk := true
	n := int64(1)
	// Continue until the store needs fewer than n operations. Their number depends on
	// compactions.
	for ; hitFullDisk; n += 3 {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				fs, armed, wasFull := fillingDisk(n)
				space := disk.NewSpace(fs, "state", quiet())
				o := testOptions(t, space.FS(fs))
				o.OnFatal = func(err error) { t.Errorf("the store has stopped: %v", err) }
				s := openTest(t, o)
				space.AllowWaiting()
				armed.Store(true)
				time.AfterFunc(10*time.Second, func() { armed.Store(false) })
				r, other := s.Replica(key(2, 7)), s.Replica(key(3, 1))
				for i := range 5 {
					put(t, other, raft.Index(1+i), fmt.Sprintf("k%d=v", i))
					if err := s.Flush(); err != nil {
						t.Fatal(err)
					}
				}
				// The install may fail on the full disk. The snapshot is then sent again.
				if err := install(r, mark, chunks); err != nil {
					time.Sleep(20 * time.Second)
					if err := install(r, mark, chunks); err != nil {
						t.Fatal(err)
					}
				}
				hitFullDisk = wasFull.Load()
				wantContent(t, other, "k0=v k1=v k2=v k3=v k4=v")
				wantContent(t, r, content)
				closeTest(t, s)
				armed.Store(false)
				s = openTest(t, testOptions(t, fs))
				wantContent(t, s.Replica(key(3, 1)), "k0=v k1=v k2=v k3=v k4=v")
				closeTest(t, s)
			})
		})
		if t.Failed() {
			return
		}
	}
	if n < 20 {
		t.Errorf("the test has covered only %d operations", n)
	}
}

// openOnFillableDisk opens a store that waits for space while isFull is set, and must not stop.
func openOnFillableDisk(t *testing.T, isFull *atomic.Bool) (*Store, vfs.FS, *disk.Space) {
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if isFull.Load() && needsSpace(op) {
			return syscall.ENOSPC
		}
		return nil
	}))
	space := disk.NewSpace(fs, "state", quiet())
	o := testOptions(t, space.FS(fs))
	o.OnFatal = func(err error) { t.Errorf("the store has stopped: %v", err) }
	s := openTest(t, o)
	space.AllowWaiting()
	return s, fs, space
}

// TestCloseOnAFullDisk checks that a store closes even if there is no space for its last
// flush. At the next start it has everything that was flushed before.
func TestCloseOnAFullDisk(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var isFull atomic.Bool
		s, fs, space := openOnFillableDisk(t, &isFull)
		r := s.Replica(key(2, 1))
		put(t, r, 1, "a=1")
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
		put(t, r, 2, "b=2")
		isFull.Store(true)
		space.Close()
		closeTest(t, s)
		isFull.Store(false)
		s = openTest(t, testOptions(t, fs))
		wantContent(t, s.Replica(key(2, 1)), "a=1")
		closeTest(t, s)
	})
}

// TestCloseOnAFullDiskWhileDraining lets a flush run out of space while the buffers are
// still being drained. Pebble must not be closed before the drain ends.
func TestCloseOnAFullDiskWhileDraining(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var isFull atomic.Bool
		s, fs, space := openOnFillableDisk(t, &isFull)
		e := s.engine.(*pebbleEngine)
		put(t, s.Replica(key(2, 1)), 1, "a=1")
		isFull.Store(true)
		// The flush is retried every second.
		if err := e.asyncFlush(); err != nil {
			t.Fatal(err)
		}
		put(t, s.Replica(key(2, 1)), 2, "b=2")
		// Take all slots, so that no drain can run until they are released.
		for range cap(e.buffers.slots) {
			e.buffers.slots <- struct{}{}
		}
		time.AfterFunc(closeUnflushedMax*3/4, func() {
			for range cap(e.buffers.slots) {
				<-e.buffers.slots
			}
			space.Close()
		})
		closeTest(t, s)
		time.Sleep(closeUnflushedMax)
		isFull.Store(false)
		closeTest(t, openTest(t, testOptions(t, fs)))
	})
}

// TestReclaim checks that the space of deleted data is freed without further writes.
func TestReclaim(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	size := func() uint64 { return s.engine.(*pebbleEngine).db.Metrics().DiskSpaceUsage() }
	r := s.Replica(key(2, 1))
	const keyCount = 400
	// The value is random, so that it cannot be compressed.
	value := make([]byte, 8<<10)
	rand.NewChaCha8([32]byte{}).Read(value)
	for i := range keyCount {
		b := r.NewBatch()
		b.Set(fmt.Appendf(nil, "k%03d", i), value)
		b.SetApplied(raft.Index(i+1), 1 /* term */, membership())
		if err := b.Commit(); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Reclaim(false /* onlyDeleted */, func() bool { return false }); err != nil {
		t.Fatal(err)
	}
	bytesBefore := size()
	b := r.NewBatch()
	for i := range keyCount {
		b.Delete(fmt.Appendf(nil, "k%03d", i))
	}
	b.SetApplied(raft.Index(keyCount+1), 1 /* term */, membership())
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	// Reclaim must flush the deletions itself, because a full disk rarely has space for a
	// flush. Pebble counts deletions and deletes files in the background, so the test polls.
	wait.NoError(t, func() error {
		if err := s.Reclaim(true /* onlyDeleted */, func() bool { return false }); err != nil {
			return wait.Permanent(err)
		}
		if bytesAfter := size(); bytesAfter > bytesBefore/4 {
			return fmt.Errorf("%d bytes before the deletes, and %d after them", bytesBefore, bytesAfter)
		}
		return nil
	})
}

package statestore

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"sync"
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

const (
	// bulkKeys is the number of keys in a part, which is what one commit loads. They form a run of new keys
	// that is long enough to get a file of its own.
	bulkKeys       = 80
	bulkValueBytes = 4 << 10
)

func bulkKey(part, i int) []byte { return fmt.Appendf(nil, "k%04d-%04d", part, i) }

// bulkValue returns an incompressible value.
func bulkValue(part, i int) []byte {
	value := make([]byte, bulkValueBytes)
	_, _ = rand.NewChaCha8([32]byte{byte(part), byte(i)}).Read(value)
	return value
}

// load commits the keys of one part as the entry with the given index. Like a state machine, it also changes
// one key that sorts before them and one that sorts after them.
func load(r *Replica, index raft.Index, part int) error {
	b := r.NewBatch()
	b.Bulk()
	for i := range bulkKeys {
		b.Set(bulkKey(part, i), bulkValue(part, i))
	}
	b.Set([]byte("g"), fmt.Append(nil, index))
	b.Set([]byte("s"), fmt.Append(nil, index))
	b.SetApplied(index, 1 /* term */, membership())
	return b.Commit()
}

func mustLoad(t *testing.T, r *Replica, index raft.Index, part int) {
	t.Helper()
	if err := load(r, index, part); err != nil {
		t.Fatal(err)
	}
}

// wantLoaded checks that a replica has the given number of parts, starting with part 0, and no others. The
// entry with the given index must have written the last of them.
func wantLoaded(t *testing.T, r *Replica, index raft.Index, parts int) {
	t.Helper()
	it, n := r.NewIter([]byte("k"), []byte("l")), 0
	for ok := it.First(); ok; ok = it.Next() {
		if part, i := n/bulkKeys, n%bulkKeys; string(it.Key()) != string(bulkKey(part, i)) || string(it.Value()) != string(bulkValue(part, i)) {
			t.Fatalf("at index %d, key %d is %q or has a wrong value, want %q", index, n, it.Key(), bulkKey(part, i))
		}
		n++
	}
	closeTest(t, it)
	if n != parts*bulkKeys {
		t.Fatalf("%d keys at index %d, want %d", n, index, parts*bulkKeys)
	}
	for _, k := range []string{"g", "s"} {
		if value, _, err := r.Get([]byte(k)); parts > 0 && (err != nil || string(value) != fmt.Sprint(index)) {
			t.Fatalf("%s is %q at index %d (%v)", k, value, index, err)
		}
	}
}

func mustDrain(t *testing.T, s *Store) {
	t.Helper()
	if err := s.engine.(*pebbleEngine).drain(); err != nil {
		t.Fatal(err)
	}
}

// TestBulkDataIsWrittenOnce loads parts out of order, as concurrent requests do. All of
// them must go straight to Pebble's last level.
func TestBulkDataIsWrittenOnce(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	o.MemTableBytes = memTableBytesDefault
	s := openTest(t, o)
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	order := []int{0, 2, 1, 3, 5, 7, 4, 6, 8, 9, 11, 10}
	for i, part := range order {
		mustLoad(t, r, raft.Index(1+i), part)
		if i%2 == 1 {
			mustDrain(t, s)
		}
	}
	wantLoaded(t, r, raft.Index(len(order)), len(order))
	levels := s.engine.(*pebbleEngine).db.Metrics().Levels
	if got, wantBytes := levels[len(levels)-1].TableBytesIngested, uint64(len(order)*bulkKeys*bulkValueBytes); got < wantBytes {
		t.Errorf("%d of %d bytes went straight to the last level", got, wantBytes)
	}
}

// TestTheBulkDataOfANewReplicaIsNotCompacted loads parts until Pebble has compacted the small files with the keys that
// each commit changes.
func TestTheBulkDataOfANewReplicaIsNotCompacted(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	o.MemTableBytes = memTableBytesDefault
	s := openTest(t, o)
	defer closeTest(t, s)
	r, db := s.Replica(key(2, 1)), s.engine.(*pebbleEngine).db
	const parts = 6
	for part := range parts {
		mustLoad(t, r, raft.Index(1+part), part)
		mustDrain(t, s)
	}
	wait.For(t, "the small files are compacted", func() bool {
		m := db.Metrics()
		return m.Compact.Count > 0 && m.Compact.NumInProgress == 0
	})
	wantLoaded(t, r, parts, parts)
	if bytes := db.Metrics().Total().TableBytesCompacted; bytes >= bulkKeys*bulkValueBytes {
		t.Errorf("compactions have written %d bytes", bytes)
	}
}

// TestOnlyLongRunsOfBulkDataGetFiles checks that other writes are not ingested, because
// each ingested file costs a sync. A reused table must not keep the bulk hint either.
func TestOnlyLongRunsOfBulkDataGetFiles(t *testing.T) {
	o := testOptions(t, vfs.NewMem())
	o.MemTableBytes = memTableBytesDefault
	s := openTest(t, o)
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	wantOneIngest := func(step string) {
		t.Helper()
		mustDrain(t, s)
		if n := s.engine.(*pebbleEngine).db.Metrics().Ingest.Count; n != 1 {
			t.Fatalf("%d ingests after %s, want 1", n, step)
		}
	}
	mustLoad(t, r, 1, 0)
	wantOneIngest("new keys")
	mustLoad(t, r, 2, 0)
	wantOneIngest("the same keys again")
	put(t, r, 3, "z="+string(make([]byte, 2*runBytesMin)))
	wantOneIngest("a batch without the hint")
}

// TestBulkDataCanDeleteKeys covers keys that expire while a backup is restored.
func TestBulkDataCanDeleteKeys(t *testing.T) {
	s := openTest(t, testOptions(t, vfs.NewMem()))
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	put(t, r, 1, "a=old")
	mustDrain(t, s)
	put(t, r, 2, "a")
	mustLoad(t, r, 3, 0)
	mustDrain(t, s)
	if got := content(t, r.NewIter(nil, []byte("b"))); got != "" {
		t.Errorf("the replica has %s, although the key was deleted", got)
	}
}

// TestBulkDataIsReportedAsFlushed checks that an ingest calls OnFlushed. The Raft log is
// trimmed only after that call.
func TestBulkDataIsReportedAsFlushed(t *testing.T) {
	flushed := make(chan struct{}, 16)
	o := testOptions(t, vfs.NewMem())
	o.OnFlushed = func() { flushed <- struct{}{} }
	s := openTest(t, o)
	defer closeTest(t, s)
	r := s.Replica(key(2, 1))
	mustLoad(t, r, 7, 0)
	mustDrain(t, s)
	select {
	case <-flushed:
	case <-time.After(testDeadline):
		t.Fatal("OnFlushed was not called")
	}
	if index, err := r.DurableApplied(); index != 7 || err != nil {
		t.Errorf("index %d is durable (%v), want 7", index, err)
	}
}

// TestPowerCutDuringBulkData simulates a power failure before each write
// operation. Afterwards the replica must have exactly the commits through its
// applied index, including an ordinary one that was only in Pebble's memtable.
func TestPowerCutDuringBulkData(t *testing.T) {
	const parts = 3
	mem := vfs.NewCrashableMem()
	var isRecording atomic.Bool
	var mu sync.Mutex
	var clones []*vfs.MemFS
	s := openTest(t, testOptions(t, errorfs.Wrap(mem, observer(func(op errorfs.Op) error {
		// A write changes nothing durable until the next sync.
		if isRecording.Load() && op.Kind != errorfs.OpFileWrite {
			mu.Lock()
			defer mu.Unlock()
			clones = append(clones, afterPowerCut(mem))
		}
		return nil
	}))))
	r := s.Replica(key(2, 1))
	put(t, r, 1, "a=early", "g=1", "s=1")
	mustDrain(t, s)
	isRecording.Store(true)
	for part := range parts {
		mustLoad(t, r, raft.Index(2+part), part)
		mustDrain(t, s)
	}
	isRecording.Store(false)
	finalDisk := afterPowerCut(mem)
	closeTest(t, s)
	seenIndexes := make(map[raft.Index]bool)
	for _, clone := range append(clones, finalDisk) {
		s := openTest(t, testOptions(t, clone))
		r := s.Replica(key(2, 1))
		index, err := r.Index()
		lacksLastDrain := clone == finalDisk && index != 1+parts
		if err != nil || lacksLastDrain {
			t.Fatalf("index %d (%v), want %d after the last drain", index, err, 1+parts)
		}
		if _, exists, err := r.Get([]byte("a")); exists != (index > 0) || err != nil {
			t.Fatalf("at index %d, Get of the key of entry 1 returned exists=%v (error: %v), want it to exist from index 1 on", index, exists, err)
		}
		wantLoaded(t, r, index, max(0, int(index)-1))
		seenIndexes[index] = true
		closeTest(t, s)
	}
	if len(seenIndexes) != 2+parts {
		t.Errorf("the power failed at the indexes %v, want all from 0 to %d", seenIndexes, 1+parts)
	}
}

// TestBulkDataOnAFullDisk fills the disk at the n-th operation that needs space,
// and frees space later. The store must lose nothing and leave no files behind.
func TestBulkDataOnAFullDisk(t *testing.T) {
	const parts = 2
	n := int64(1)
	for hitFullDisk := true; hitFullDisk && !t.Failed(); n += 1 + n/16 {
		bubble.Test(t, func(t *testing.T) {
			fs, armed, wasFull := fillingDisk(n)
			space := disk.NewSpace(fs, "state", quiet())
			s := openTest(t, testOptions(t, space.FS(fs)))
			space.AllowWaiting()
			r := s.Replica(key(2, 1))
			put(t, r, 1, "g=1", "s=1")
			mustDrain(t, s)
			armed.Store(true)
			time.AfterFunc(10*time.Second, func() { armed.Store(false) })
			for part := range parts {
				mustLoad(t, r, raft.Index(2+part), part)
				mustDrain(t, s)
			}
			if err := s.Flush(); err != nil {
				t.Fatalf("full at operation %d: %v", n, err)
			}
			armed.Store(false)
			hitFullDisk = wasFull.Load()
			if files, err := fs.List("state/install"); len(files) > 0 || err != nil {
				t.Errorf("full at operation %d: %v are left (%v)", n, files, err)
			}
			wantLoaded(t, r, 1+parts, parts)
			closeTest(t, s)
		})
	}
	if n < 20 {
		t.Errorf("the test has covered only %d operations", n)
	}
}

// TestAFailedSyncOfBulkDataStopsTheStore checks that the store does not fall back to the
// memtable, as it does on a full disk.
func TestAFailedSyncOfBulkDataStopsTheStore(t *testing.T) {
	o := testOptions(t, errorfs.Wrap(vfs.NewMem(), observer(func(op errorfs.Op) error {
		if path.Dir(op.Path) == "state/install" && (op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData) {
			return syscall.EIO
		}
		return nil
	})))
	fatal := make(chan error, 1)
	o.OnFatal = func(err error) { fatal <- err }
	s := openTest(t, o)
	r := s.Replica(key(2, 1))
	mustLoad(t, r, 1, 0)
	if err := s.Flush(); err == nil {
		t.Fatal("the flush has succeeded, although a sync has failed")
	}
	if err := <-fatal; !errors.Is(err, syscall.EIO) {
		t.Errorf("the store stopped with %v, want the error of the disk", err)
	}
	if index, err := r.DurableApplied(); index != 0 || err != nil {
		t.Errorf("index %d is durable (%v), want none", index, err)
	}
}

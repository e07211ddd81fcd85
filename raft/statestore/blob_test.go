package statestore

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"path"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/slowdisk"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// loadRig is a store at feature level 5 on a disk that counts bytes.
type loadRig struct {
	*testing.T
	*Store
	disk    *slowdisk.FS
	options Options
	index   raft.Index
}

func newLoadRig(t *testing.T, fs vfs.FS, change ...func(*Options)) *loadRig {
	l := &loadRig{T: t, disk: &slowdisk.FS{FS: fs}}
	l.options = testOptions(t, l.disk)
	for _, f := range change {
		f(&l.options)
	}
	l.Store = openTest(t, l.options)
	l.must(l.ForNode.Prepare(protocol.Level5))
	return l
}

// loadTest runs a test in virtual time.
func loadTest(t *testing.T, test func(*loadRig), change ...func(*Options)) {
	bubble.Test(t, func(t *testing.T) {
		l := newLoadRig(t, vfs.NewMem(), change...)
		defer func() { closeTest(t, l) }()
		test(l)
	})
}

func withoutBlobs(o *Options) { o.separatedBytesMin = math.MaxInt }

func (l *loadRig) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *loadRig) pebble() *pebbleEngine { return l.engine.(*pebbleEngine) }

// reopen closes and opens the store, which empties the caches.
func (l *loadRig) reopen() {
	closeTest(l, l)
	l.Store = openTest(l, l.options)
}

func (l *loadRig) compact() {
	l.must(l.Flush())
	l.must(l.pebble().db.Compact(l.Context(), span.All().Lo, span.All().Hi, false /* parallelize */))
}

func numberedKey(n int) []byte { return fmt.Appendf(nil, "key%06d", n) }

// noise returns a generator of incompressible values of the given size.
func noise(size int) func(int) []byte {
	return func(n int) []byte {
		value := make([]byte, size)
		_, _ = rand.NewChaCha8([32]byte{byte(n), byte(n >> 8), byte(n >> 16)}).Read(value)
		return value
	}
}

func (l *loadRig) commit(group uint64, change func(*Batch)) {
	l.index++
	b := l.Replica(key(group, 1)).NewBatch()
	change(b)
	b.SetApplied(l.index, 1 /* term */, membership())
	l.must(b.Commit())
}

// load writes the keys with the numbers 0 to keyCount-1 to a group, in random order.
func (l *loadRig) load(group uint64, keyCount int, value func(int) []byte) {
	for _, n := range rand.New(rand.NewPCG(1, uint64(l.index))).Perm(keyCount) {
		l.commit(group, func(b *Batch) { b.Set(numberedKey(n), value(n)) })
	}
}

// deleteEach deletes every nth of the keys with the numbers 0 to keyCount-1 from group 2.
func (l *loadRig) deleteEach(nth, keyCount int) {
	l.commit(2 /* group */, func(b *Batch) {
		for n := 0; n < keyCount; n += nth {
			b.Delete(numberedKey(n))
		}
	})
}

// verify checks all values of a group, and returns their number.
func (l *loadRig) verify(group uint64, value func(int) []byte) (keyCount int) {
	it := l.Replica(key(group, 1)).NewIter(nil, nil)
	for ok := it.First(); ok; ok = it.Next() {
		var n int
		if _, err := fmt.Sscanf(string(it.Key()), "key%d", &n); err != nil || !bytes.Equal(it.Value(), value(n)) {
			l.Errorf("%s has a wrong value", it.Key())
		}
		keyCount++
	}
	l.must(it.Close())
	return keyCount
}

// storedBytes returns the size of the files with data, once the background work has ended.
func (l *loadRig) storedBytes() (size int) {
	time.Sleep(6 * garbagePause)
	names, err := l.disk.List("state/pebble")
	l.must(err)
	for _, name := range names {
		if path.Ext(name) == ".sst" || path.Ext(name) == ".blob" {
			info, err := l.disk.Stat("state/pebble/" + name)
			l.must(err)
			size += int(info.Size())
		}
	}
	return size
}

func (l *loadRig) wantAtMost(description string, got, limit int) {
	l.Helper()
	if got > limit {
		l.Errorf("%s: %d, want at most %d", description, got, limit)
	}
}

// neverEnoughSpace is the callback for a Reclaim that must not end early.
func neverEnoughSpace() bool { return false }

func TestLargeValuesAreWrittenOnce(t *testing.T) {
	loadTest(t, func(l *loadRig) {
		l.load(2 /* group */, 100, noise(100_000))
		l.compact()
		l.wantAtMost("bytes written", int(l.disk.WrittenBytes.Load()), 11_000_000)
		copyTo(l.T, l.Replica(key(2, 1)), l.Replica(key(3, 1)))
		l.wantAtMost("keys that a snapshot lacks", 100-l.verify(3, noise(100_000)), 0)
	})
}

func TestNoBlobFilesWhileAnUpgradeCanBeUndone(t *testing.T) {
	l := &loadRig{T: t, Store: openTest(t, testOptions(t, vfs.NewMem()))}
	defer closeTest(t, l)
	for _, level := range []uint32{protocol.Level4, protocol.Level5} {
		l.must(l.ForNode.Prepare(level))
		l.load(2 /* group */, 4, noise(100_000))
		l.compact()
		if n := len(l.pebble().files.Blobs()); n > 0 != (level == protocol.Level5) {
			t.Errorf("%d blob files at feature level %d, want some at level 5 and none below", n, level)
		}
	}
}

func TestSeparatedDocumentsAreCompressed(t *testing.T) {
	for _, size := range []int{5000, 100_000} {
		document := func(n int) (text []byte) {
			for rng := rand.New(rand.NewPCG(1, uint64(n))); len(text) < size; {
				text = fmt.Appendf(text, `{"id":%d,"state":"shipped","currency":"EUR","cents":%d},`, rng.IntN(1e6), rng.IntN(1e4))
			}
			return text
		}
		loadAndMeasure := func(l *loadRig) int {
			l.load(2 /* group */, 2_000_000/size, document)
			l.compact()
			return l.storedBytes()
		}
		var bytesWithoutBlobs int
		loadTest(t, func(l *loadRig) { bytesWithoutBlobs = loadAndMeasure(l) }, withoutBlobs)
		loadTest(t, func(l *loadRig) {
			l.wantAtMost("bytes stored", loadAndMeasure(l), min(bytesWithoutBlobs*21/20, 1_000_000))
		})
	}
}

func TestDeadValuesAreFreed(t *testing.T) {
	loadTest(t, func(l *loadRig) {
		l.load(2 /* group */, 300, noise(10_000))
		l.compact()
		l.deleteEach(10 /* nth */, 300)
		l.must(l.Reclaim(false /* onlyDeleted */, neverEnoughSpace))
		l.wantAtMost("bytes after Reclaim", l.storedBytes(), 2_800_000)
		l.deleteEach(2 /* nth */, 300)
		l.compact()
		l.wantAtMost("bytes without Reclaim", l.storedBytes(), 1_900_000)
		l.reopen()
		l.wantAtMost("lost keys", 150-l.verify(2, noise(10_000)), 0)
	})
}

// If the store rewrites a file endlessly, virtual time stands still and the test hangs.
func TestTheValuesOfADestroyedReplicaAreFreed(t *testing.T) {
	loadTest(t, func(l *loadRig) {
		l.load(2 /* group */, 10, noise(separatedBytesMin))
		l.load(3 /* group */, 1500, noise(separatedBytesMin))
		l.load(4 /* group */, 10, noise(separatedBytesMin))
		l.compact()
		time.Sleep(2 * garbagePause)
		l.must(l.Replica(key(3, 1)).Destroy())
		estimate, err := l.Replica(key(2, 1)).EstimateBytes(nil, nil)
		l.must(err)
		l.wantAtMost("the estimate of a neighbor", int(estimate), 60_000)
		l.wantAtMost("bytes stored", l.storedBytes(), 120_000)
		l.wantAtMost("lost keys", 20-l.verify(2, noise(separatedBytesMin))-l.verify(4, noise(separatedBytesMin)), 0)
	}, func(o *Options) { o.MemTableBytes = 64 << 20 })
}

func TestEstimatesOfSeparatedValues(t *testing.T) {
	loadTest(t, func(l *loadRig) {
		l.load(2 /* group */, 100, func(n int) []byte { return append(noise(20_000)(n), make([]byte, 20_000)...) })
		l.must(l.Flush())
		for range 2 {
			for _, keyCount := range []int{5, 30, 90} {
				got, err := l.Replica(key(2, 1)).EstimateBytes(numberedKey(10), numberedKey(10+keyCount))
				if want := int64(keyCount * 21_000); err != nil || got < want*8/10 || got > want*12/10 {
					l.Errorf("%d keys take %d bytes, want about %d: %v", keyCount, got, want, err)
				}
			}
			l.compact()
		}
	})
}

// churn makes the store write a blob file and rewrite it. It writes 12 keys, of which the
// odd ones remain.
func (l *loadRig) churn() error {
	l.load(2 /* group */, 12, noise(10_000))
	if err := l.Flush(); err != nil {
		return err
	}
	l.deleteEach(2 /* nth */, 12)
	return l.Reclaim(false /* onlyDeleted */, neverEnoughSpace)
}

func TestPowerCutsWithBlobFiles(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		mem := vfs.NewCrashableMem()
		var mu sync.Mutex
		var crashedDisks []*vfs.MemFS
		var isRecording atomic.Bool
		l := newLoadRig(t, errorfs.Wrap(mem, observer(func(op errorfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			if isRecording.Load() && op.Kind != errorfs.OpFileWrite {
				crashedDisks = append(crashedDisks, afterPowerCut(mem))
			}
			return nil
		})))
		isRecording.Store(true)
		l.must(l.churn())
		l.wantAtMost("bytes stored", l.storedBytes(), 70_000)
		closeTest(t, l)
		var lastIndex raft.Index
		for i, crashedDisk := range crashedDisks {
			l := newLoadRig(t, crashedDisk)
			index, err := l.Replica(key(2, 1)).Index()
			// The durable states are those of churn's flushes: 12 keys at index 12, and 6 keys at index 13.
			if keys := l.verify(2, noise(10_000)); err != nil || index < lastIndex || keys != map[raft.Index]int{12: 12, 13: 6}[index] {
				t.Errorf("power cut %d has left %d keys at index %d (error: %v), want the state of a flush that is no older than at the previous cut", i, keys, index, err)
			}
			lastIndex = index
			closeTest(t, l)
		}
		l.wantAtMost("commits that the last cut has lost", int(l.index-lastIndex), 0)
	})
}

// TestAFullDiskWithBlobFiles makes the disk full for three seconds, starting at the nth operation on a blob file, for
// each n. The store must lose no key and leave no abandoned file.
func TestAFullDiskWithBlobFiles(t *testing.T) {
	for n, wasFull := int64(1), true; wasFull && !t.Failed(); n++ {
		bubble.Test(t, func(t *testing.T) {
			var opsUntilFull atomic.Int64
			var fullSince atomic.Pointer[time.Time]
			fs := errorfs.Wrap(vfs.NewMem(), observer(func(op errorfs.Op) error {
				if !needsSpace(op) || path.Ext(op.Path) != ".blob" {
					return nil
				}
				if opsUntilFull.Add(-1) == 0 {
					fullSince.Store(new(time.Now()))
				}
				if start := fullSince.Load(); start != nil && time.Since(*start) < 3*time.Second {
					return syscall.ENOSPC
				}
				return nil
			}))
			space := disk.NewSpace(fs, "state", quiet())
			l := newLoadRig(t, space.FS(fs))
			defer closeTest(t, l)
			space.AllowWaiting()
			opsUntilFull.Store(n)
			l.must(l.churn())
			l.wantAtMost(fmt.Sprintf("bytes stored after operation %d has failed", n), l.storedBytes(), 70_000)
			l.wantAtMost("lost keys", 6-l.verify(2, noise(10_000)), 0)
			wasFull = fullSince.Load() != nil
		})
	}
}

func TestAFailedSyncOfABlobFileStopsTheStore(t *testing.T) {
	for _, inRewrite := range []bool{false, true} {
		var blobFilesCreated atomic.Int64
		fatal := make(chan error, 1)
		l := newLoadRig(t, errorfs.Wrap(vfs.NewMem(), observer(func(op errorfs.Op) error {
			switch {
			case path.Ext(op.Path) != ".blob":
			case op.Kind == errorfs.OpCreate:
				blobFilesCreated.Add(1)
			case (op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData) && blobFilesCreated.Load() > 1 == inRewrite:
				return syscall.EIO
			}
			return nil
		})), func(o *Options) { o.OnFatal = func(err error) { fatal <- err } })
		_ = l.churn()
		if err := l.Close(); !errors.Is(err, syscall.EIO) || !errors.Is(<-fatal, syscall.EIO) {
			t.Errorf("with inRewrite=%v, Close returned %v; want EIO from Close and from OnFatal", inRewrite, err)
		}
	}
}

// TestClearingReadsLittle checks that deleting a large range reads almost none of its data. Each shard is deleted in a
// batch of its own, as FLUSHALL may do it.
func TestClearingReadsLittle(t *testing.T) {
	const shards, shardBytes = 8, 480_000
	for _, size := range []int{1000, 40_000} {
		loadTest(t, func(l *loadRig) {
			keysPerShard := shardBytes / size
			l.load(2 /* group */, shards*keysPerShard, noise(size))
			l.compact()
			l.reopen()
			time.Sleep(time.Second)
			bytesBefore := l.disk.ReadBytes.Load()
			for shard := range shards {
				l.commit(2 /* group */, func(b *Batch) { b.DeleteRange(numberedKey(shard*keysPerShard), numberedKey((shard+1)*keysPerShard)) })
			}
			l.wantAtMost("bytes read", int(l.disk.ReadBytes.Load()-bytesBefore), shards*shardBytes/50)
			l.wantAtMost("keys left", l.verify(2, noise(size)), 0)
		})
	}
}

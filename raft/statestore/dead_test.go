package statestore

import (
	"testing"
	"time"
)

// idleBytes returns the size of the files a few minutes after a flush, and checks that the store then rests.
func (l *loadRig) idleBytes() int {
	l.Helper()
	l.must(l.Flush())
	time.Sleep(2 * time.Minute)
	size := l.storedBytes()
	traffic := func() int64 { return l.disk.ReadBytes.Load() + l.disk.WrittenBytes.Load() }
	before := traffic()
	time.Sleep(time.Hour)
	l.wantAtMost("bytes that an idle store reads and writes", int(traffic()-before), 0)
	return size
}

// fill sets the keys with the numbers from first to end-1 in one commit.
func (l *loadRig) fill(group uint64, first, end int, value func(int) []byte) {
	l.commit(group, func(b *Batch) {
		for n := first; n < end; n++ {
			b.Set(numberedKey(n), value(n))
		}
	})
}

func largeBuffers(o *Options) { o.MemTableBytes = 64 << 20 }

func TestAnIdleStoreFreesDeadRecords(t *testing.T) {
	const dataBytes = 2_000_000
	kills := map[string]struct {
		kill        func(l *loadRig, keys int, value func(int) []byte)
		livePercent int
	}{
		"deleted":      {func(l *loadRig, keys int, _ func(int) []byte) { l.deleteEach(1 /* nth */, keys) }, 0},
		"half deleted": {func(l *loadRig, keys int, _ func(int) []byte) { l.deleteEach(2 /* nth */, keys) }, 50},
		"overwritten":  {func(l *loadRig, keys int, value func(int) []byte) { l.fill(2, 0, keys, value) }, 100},
		"shrunk":       {func(l *loadRig, keys int, _ func(int) []byte) { l.fill(2, 0, keys, noise(1)) }, 0},
		"deleted range": {func(l *loadRig, keys int, _ func(int) []byte) {
			l.commit(2 /* group */, func(b *Batch) { b.DeleteRange(numberedKey(keys/4), numberedKey(keys*3/4)) })
		}, 50},
		"deleted before a restart": {func(l *loadRig, keys int, _ func(int) []byte) {
			l.deleteEach(2 /* nth */, keys)
			l.reopen()
		}, 50},
		"destroyed": {func(l *loadRig, _ int, _ func(int) []byte) { l.must(l.Replica(key(2, 1)).Destroy()) }, 0},
	}
	for name, test := range kills {
		for _, valueBytes := range []int{1000, 50_000} {
			for _, isCompacted := range []bool{false, true} {
				loadTest(t, func(l *loadRig) {
					keys, value := dataBytes/valueBytes, noise(valueBytes)
					l.fill(1 /* group */, 0, 3, noise(100))
					l.fill(2 /* group */, 0, keys, value)
					l.fill(3 /* group */, 0, 3, noise(100))
					l.must(l.Flush())
					if isCompacted {
						l.compact()
					}
					test.kill(l, keys, value)
					stored := l.idleBytes()
					reported, err := l.Replica(key(2, 1)).EstimateBytes(nil, nil)
					l.must(err)
					if limit := dataBytes * (test.livePercent + 10) / 100; max(stored, int(reported)) > limit {
						l.Errorf("values of %d bytes, %s (compacted before: %v): %d bytes are stored and %d reported, want at most %d",
							valueBytes, name, isCompacted, stored, reported, limit)
					}
					l.wantAtMost("lost keys", 6-l.verify(1, noise(100))-l.verify(3, noise(100)), 0)
				}, largeBuffers)
			}
		}
	}
}

// TestFewLargeValuesAmongSmallOnesAreFreed deletes them while many small keys are added.
func TestFewLargeValuesAmongSmallOnesAreFreed(t *testing.T) {
	loadTest(t, func(l *loadRig) {
		l.fill(2 /* group */, 0, 3, noise(1_000_000))
		l.fill(2 /* group */, 3, 10_000, noise(10))
		l.compact()
		l.fill(1 /* group */, 0, 20_001, noise(10))
		l.deleteEach(1 /* nth */, 3)
		l.wantAtMost("bytes stored", l.idleBytes(), 1_500_000)
	}, largeBuffers)
}

// TestFewDeadRecordsCauseNoCompaction checks that the work is in proportion to the space that it frees. New keys between
// the old ones free nothing.
func TestFewDeadRecordsCauseNoCompaction(t *testing.T) {
	const keys = 8000
	loadTest(t, func(l *loadRig) {
		l.fill(2 /* group */, 0, keys, noise(1000))
		l.compact()
		l.deleteEach(20 /* nth */, keys)
		l.commit(2 /* group */, func(b *Batch) {
			for n := 0; n < keys; n += 2 {
				b.Set(append(numberedKey(n), '+'), noise(1000)(n))
			}
		})
		l.must(l.Flush())
		l.disk.WrittenBytes.Store(0)
		l.idleBytes()
		l.wantAtMost("bytes written", int(l.disk.WrittenBytes.Load()), 1000) // The flush may still add to the manifest.
	}, largeBuffers)
}

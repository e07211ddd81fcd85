package statestore

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// slowDown empties the caches, and reads keys of another replica until the store has noticed that its disk is slow.
func (l *loadRig) slowDown() {
	l.load(9 /* group */, 200 /* keyCount */, noise(blockBytes))
	l.compact()
	l.reopen()
	time.Sleep(time.Second)
	l.disk.SetDelay(time.Millisecond)
	r := l.Replica(key(9, 1))
	for n := 0; !r.WaitsForDisk(); n++ {
		if _, ok, err := r.Get(numberedKey(n)); !ok {
			l.Fatalf("the store has not noticed %d slow reads: %v", n, err)
		}
	}
	l.disk.TakePeak()
}

// prefetch prefetches the keys with the numbers 0 to keyCount-1, and returns the number of bytes read.
func (l *loadRig) prefetch(keyCount int) int {
	bytesBefore, p := l.disk.ReadBytes.Load(), l.Replica(key(2, 1)).NewPrefetcher()
	for n := range keyCount {
		p.Add(numberedKey(n))
	}
	p.Flush()
	return int(l.disk.ReadBytes.Load() - bytesBefore)
}

func TestKeysWaitForASlowDiskTogether(t *testing.T) {
	// A cache of 32 MiB allows only 8 workers (see lookAheadCacheBytes). With the caller, that makes 9 reads.
	for cacheBytes, wantInFlight := range map[int64]int{256 << 20: lookAheadWidth, 32 << 20: 9} {
		cache := pebble.NewCache(cacheBytes)
		defer cache.Unref()
		loadTest(t, func(l *loadRig) {
			// The first lookups wait for each other while they load index blocks. So it takes several rounds of
			// lookups to reach the peak of concurrent reads.
			const keys = 200
			l.load(2 /* group */, keys+20, noise(blockBytes))
			l.slowDown()
			hintsBefore := l.disk.PrefetchCalls.Load()
			l.prefetch(keys)
			if got := l.disk.TakePeak(); got != wantInFlight || l.disk.PrefetchCalls.Load() < hintsBefore+40 {
				l.Errorf("%d reads were in flight, want %d; %d read-ahead hints were given", got, wantInFlight, l.disk.PrefetchCalls.Load()-hintsBefore)
			}
			for n := range keys {
				wantGet(l.T, l.Replica(key(2, 1)).Get, string(numberedKey(n)), string(noise(blockBytes)(n)))
			}
			l.wantAtMost("reads in flight afterwards", l.disk.TakePeak(), 0)
			time.Sleep(2 * time.Second)
			l.wantAtMost("bytes read ahead after a pause", l.prefetch(keys+20), 0)
		}, func(o *Options) { o.Cache = cache })
	}
}

func TestLookingAheadEndsAtItsLimit(t *testing.T) {
	loadTest(t, func(l *loadRig) {
		l.load(2 /* group */, 260 /* keyCount */, noise(32<<10))
		l.slowDown()
		l.wantAtMost("bytes read ahead", l.prefetch(260), lookAheadBytesMax+(lookAheadWidth+2)*32<<10)
	})
}

func TestLookingAheadTakesWorkersThatBecomeFree(t *testing.T) {
	cache := pebble.NewCache(256 << 20)
	defer cache.Unref()
	loadTest(t, func(l *loadRig) {
		const keys = 100
		l.load(2 /* group */, keys, noise(blockBytes))
		l.slowDown()
		// Take all workers for the time of two reads, as other Prefetchers would.
		workers := l.pebble().lookingAhead
		for range cap(workers) {
			workers <- struct{}{}
		}
		time.AfterFunc(2*time.Millisecond, func() {
			for range cap(workers) {
				<-workers
			}
		})
		l.prefetch(keys)
		if got := l.disk.TakePeak(); got < lookAheadWidth/2 {
			l.Errorf("at most %d reads were in flight after the workers had become free, want at least %d", got, lookAheadWidth/2)
		}
	}, func(o *Options) { o.Cache = cache })
}

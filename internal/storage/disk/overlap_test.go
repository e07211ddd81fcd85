package disk

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/slowdisk"
)

// openSlowFile returns a file on a disk that ignores prefetches, and whose reads take the given time.
// Its OverlapFS has already noticed that.
func openSlowFile(t *testing.T, latency time.Duration, cores int, canPrefetch bool) (vfs.File, *slowdisk.FS) {
	device := &slowdisk.FS{FS: vfs.NewMem(), IgnoresPrefetch: true}
	created, err := device.Create("table", vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := created.Write([]byte{1}); err != nil {
		t.Fatal(err)
	}
	fs := newOverlapFS(device, cores, canPrefetch)
	file, err := fs.Open("table", vfs.RandomReadsOption)
	if err != nil {
		t.Fatal(err)
	}
	device.SetDelay(latency)
	for !fs.Slow() {
		readFirstByte(t, file)
	}
	device.TakePeak()
	return file, device
}

func readFirstByte(t *testing.T, file vfs.File) {
	if _, err := file.ReadAt(make([]byte, 1), 0); err != nil {
		t.Error(err)
	}
}

func TestPrefetchedReadsTakeTurnsToBlock(t *testing.T) {
	for cores, turns := range map[int]int{1: 2, 2: 2, 32: 32} {
		t.Run(fmt.Sprint(cores, " cores"), func(t *testing.T) { testTurns(t, cores, turns) })
	}
}

func testTurns(t *testing.T, cores, turns int) {
	bubble.Test(t, func(t *testing.T) {
		const reads, latency = 100, 10 * queueTimeMax
		file, device := openSlowFile(t, latency, cores, true /* canPrefetch */)
		hintsBefore := device.PrefetchCalls.Load()
		began := time.Now()
		var readers sync.WaitGroup
		for range reads {
			readers.Go(func() { readFirstByte(t, file) })
		}
		synctest.Wait()
		// The reads that are timed give no hint, and block at once.
		timed := reads - int(device.PrefetchCalls.Load()-hintsBefore)
		if got := device.TakePeak(); got != timed+turns {
			t.Errorf("%d reads block at first, want %d besides the %d timed ones", got, turns, timed)
		}
		readers.Wait()
		if got, want := time.Since(began), queueTimeMax+latency; got != want {
			t.Errorf("all reads together took %v, want %v: none may wait for its turn longer than queueTimeMax", got, want)
		}
		// Several reads follow, because a timed one would not wait for its turn anyway.
		for range 5 {
			began = time.Now()
			readFirstByte(t, file)
			if got := time.Since(began); got != latency {
				t.Fatalf("a single later read took %v, want %v: the earlier reads must give up their turns", got, latency)
			}
		}
	})
}

func TestReadsTakeNoTurnsWithoutPrefetch(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const reads, latency = 100, 10 * queueTimeMax
		file, _ := openSlowFile(t, latency, 2, false /* canPrefetch */)
		began := time.Now()
		var readers sync.WaitGroup
		for range reads {
			readers.Go(func() { readFirstByte(t, file) })
		}
		readers.Wait()
		if got := time.Since(began); got != latency {
			t.Errorf("all reads together took %v, want the %v of a single one", got, latency)
		}
	})
}

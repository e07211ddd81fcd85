package rafttest

import (
	"cmp"
	"flag"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

var (
	seeds    = flag.Int("seeds", 0, "how many seeds TestSimulation runs; 0: the default")
	seed     = flag.Uint64("seed", 0, "run only this seed, with its trace")
	duration = flag.Int64("duration", 0, "virtual milliseconds of faults; 0: the default")
)

// TestSimulation runs one group with faults drawn from many seeds. A failure
// prints the command that replays its seed.
func TestSimulation(t *testing.T) {
	if *seed != 0 {
		replay(t, *seed, 1<<30 /* eventsMax */)
		return
	}
	n := cmp.Or(*seeds, size.Choose(t, 100, 1000))
	var total SimResult
	var mu sync.Mutex
	var lastSeed atomic.Uint64
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Add(1)
		go func() {
			defer wg.Done()
			for s := lastSeed.Add(1); s <= uint64(n) && !t.Failed(); s = lastSeed.Add(1) {
				r := RunSim(SimOptions{Seed: s, Duration: *duration})
				mu.Lock()
				addResult(&total, r)
				if r.Err != nil {
					t.Errorf("seed %d: %v\nprofile: %s\nthe last 60 events are printed too; to see all of them, run\n    go test ./raft/internal/rafttest -run 'TestSimulation$' -seed %d -duration %d", s, r.Err, r.Profile, s, *duration)
					replay(t, s, 60 /* eventsMax */)
				}
				mu.Unlock()
			}
		}()
	}
	wg.Wait()
	t.Logf("%d seeds: %+v", n, total)
}

// replay runs a seed again and prints the latest events.
func replay(t *testing.T, runSeed uint64, eventsMax int) {
	var lines []string
	r := RunSim(SimOptions{Seed: runSeed, Duration: *duration, Trace: func(line string) {
		lines = append(lines, line)
		if len(lines) > 2*eventsMax {
			lines = append([]string(nil), lines[eventsMax:]...)
		}
	}})
	for _, line := range lines[max(0, len(lines)-eventsMax):] {
		fmt.Println(line)
	}
	t.Logf("seed %d: %+v", runSeed, r)
	if r.Err != nil {
		t.Errorf("seed %d: %v", runSeed, r.Err)
	}
}

func addResult(total *SimResult, r SimResult) {
	total.Events += r.Events
	total.Committed += r.Committed
	total.Writes += r.Writes
	total.Reads += r.Reads
	total.Leaders += r.Leaders
	total.Crashes += r.Crashes
	total.Cuts += r.Cuts
	total.Snapshots += r.Snapshots
	total.Changes += r.Changes
	total.Transfers += r.Transfers
	total.Sleeps += r.Sleeps
}

// TestSameSeedSameTrace checks that a run is repeatable, so that a failing seed can be replayed.
func TestSameSeedSameTrace(t *testing.T) {
	for s := uint64(1); s <= 20; s++ {
		a, b := RunSim(SimOptions{Seed: s}), RunSim(SimOptions{Seed: s})
		if a.Hash != b.Hash || a.Events != b.Events {
			t.Errorf("seed %d: the first run has hash %x after %d events, but the second has hash %x after %d events", s, a.Hash, a.Events, b.Hash, b.Events)
		}
	}
}

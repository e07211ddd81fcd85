package headroom

import (
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"
)

func readMetric(name string) int64 {
	samples := []metrics.Sample{{Name: name}}
	metrics.Read(samples)
	return int64(samples[0].Value.Uint64())
}

// TestTheRuntimeFollowsTheTuner compares the size at which the real runtime plans its next collection with the minimum.
func TestTheRuntimeFollowsTheTuner(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(math.MaxInt64))
	live := make([]byte, 24*mib)
	defer runtime.KeepAlive(live)
	limit := int64(9000 * mib)
	tuner, now := New(func() int64 { return limit }), time.Now()
	wantGoal := func(when string, lowest, highest int64) {
		t.Helper()
		tuner.turn(now)
		if goal := readMetric("/gc/heap/goal:bytes") / mib; goal < lowest || goal > highest {
			t.Errorf("%s: the heap may grow to %d MiB, want %d to %d", when, goal, lowest, highest)
		}
	}
	runtime.GC()
	wantGoal("at first", 36, 45)

	garbage = make([]byte, busyBytes)
	garbage = nil
	runtime.GC()
	wantGoal("while busy", 115, 128)
	limit = 288 * mib
	wantGoal("with a lower budget", 85, 96)
	debug.SetMemoryLimit(240 * mib)
	wantGoal("with a lower GOMEMLIMIT", 70, 80)

	const garbageBytes = 32 * mib
	garbage = make([]byte, garbageBytes)
	garbage = nil
	tuner.turn(now)
	now = now.Add(busyWindow)
	wantGoal("when idle", 36, 45)
	if kept := readMetric("/memory/classes/heap/objects:bytes") + readMetric("/memory/classes/heap/free:bytes"); kept >= int64(len(live))+garbageBytes/2 {
		t.Errorf("the idle heap keeps %d MiB, with %d MiB of live data", kept/mib, len(live)/mib)
	}
}

// garbage keeps the compiler from omitting allocations.
var garbage []byte

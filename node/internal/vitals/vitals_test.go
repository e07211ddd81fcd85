package vitals

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

func TestVitalsCountForTheirPeriods(t *testing.T) {
	var v history
	var last *flotillav1.Vitals
	// s counts the seconds of two hours. Requests wait for memory during the last ten.
	for s := range uint64(7201) {
		totals := &flotillav1.RecentCounts{Requests: s, Syncs: s, Standstills: s, DamageFindings: s}
		last = v.record(time.Unix(int64(s), 0), totals, s > 7190)
	}
	if r := last.Recent; r.Requests != 120 || r.Syncs != 300 || r.Standstills != 900 || r.DamageFindings != 3600 || last.MemoryWaitMs != 10_000 {
		t.Errorf("with one event a second, the vitals are %v, want the length of each period as its count, and a wait of 10 s", last)
	}
	if len(v.samples) > 361 {
		t.Errorf("%d samples are kept, want at most 361", len(v.samples))
	}
}

func TestVitalsIgnoreABurstOfSlowRequests(t *testing.T) {
	// For some seconds there is one slow request a second. want is how many of them the vitals count.
	for seconds, want := range map[uint64]uint64{30: 0, 90: 90} {
		var v history
		var got uint64
		for s := range uint64(200) {
			got = v.record(time.Unix(int64(s), 0), &flotillav1.RecentCounts{SlowReadsAndWrites: min(s, seconds)}, false /* hasMemoryWaiters */).Recent.SlowReadsAndWrites
		}
		if got != want {
			t.Errorf("after %d s with slow requests, %d count, want %d", seconds, got, want)
		}
	}
}

func TestTheWarningAboutCompactions(t *testing.T) {
	stats := func() statestore.Stats {
		return statestore.Stats{DebtBytes: 3 << 30, Stalled: 4 * time.Second, KeyHits: 9, KeyMisses: 1, BlockHits: 1, BlockMisses: 3}
	}
	if got := CompactionWarnings(stats, 0); got != nil {
		t.Errorf("without a write limit, got %q, want no warning", got)
	}
	const want = "compactions are 3.0 GiB behind, so writes are limited to 8.0 MiB a second " +
		"(since the start: stalled for 4s, cache hits 90% of keys and 25% of blocks): add nodes or use a faster disk"
	if got := CompactionWarnings(stats, 8<<20); len(got) != 1 || got[0] != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNoCoresAreBusyInVirtualTime(t *testing.T) {
	for _, isVirtual := range []bool{false, true} {
		v, totals := &NewRecorder(Sources{InVirtualTime: isVirtual}).history, new(flotillav1.RecentCounts)
		v.record(time.Unix(0, 0), totals, false /* hasMemoryWaiters */)
		v.samples[0].cpu -= time.Second
		if got := v.record(time.Unix(10, 0), totals, false /* hasMemoryWaiters */).BusyCores; (got == 0) != isVirtual {
			t.Errorf("with InVirtualTime %t, %v cores are busy", isVirtual, got)
		}
	}
}

func TestNodesOfOneProcessDivideItsTime(t *testing.T) {
	v, totals := &NewRecorder(Sources{SharedBy: 3}).history, new(flotillav1.RecentCounts)
	v.samples = []vitalSample{{takenAt: time.Unix(0, 0), totals: totals}, {takenAt: time.Unix(10, 0), cpu: 15 * time.Second, totals: totals}}
	if got := v.record(time.Unix(11, 0), totals, false /* hasMemoryWaiters */).BusyCores; got < 0.49 || got > 0.51 {
		t.Errorf("%v cores are busy, want a third of 1.5", got)
	}
}

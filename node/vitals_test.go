package node

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestVitalsCountForTheirPeriods(t *testing.T) {
	var v vitals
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
		var v vitals
		var got uint64
		for s := range uint64(200) {
			got = v.record(time.Unix(int64(s), 0), &flotillav1.RecentCounts{SlowReadsAndWrites: min(s, seconds)}, false /* hasMemoryWaiters */).Recent.SlowReadsAndWrites
		}
		if got != want {
			t.Errorf("after %d s with slow requests, %d count, want %d", seconds, got, want)
		}
	}
}

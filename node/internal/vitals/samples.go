package vitals

import (
	"cmp"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/process"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

// vitalsEvery is the shortest time between two samples.
const vitalsEvery = 10 * time.Second

// slowSpanMin is how long slow requests must keep occurring before they count, so that a
// short burst raises no alert.
const slowSpanMin = time.Minute

// history turns the node's cumulative counters into counts for recent periods, for the health figures (vitals) in its
// reports. It takes a sample when it is asked. It needs no timer, because the config group's leader keeps asking.
type history struct {
	inVirtualTime bool
	// sharedBy is as in Sources. Go cannot tell which node has used the time of the process, so each gets an equal part.
	sharedBy int

	mu sync.Mutex // mu guards the fields below.
	// samples cover the longest period, the oldest first.
	samples []vitalSample
	// noMemoryWaitAt is the last time at which no request waited for memory.
	noMemoryWaitAt time.Time
}

// vitalSample has the totals since the node's start.
type vitalSample struct {
	takenAt       time.Time
	cpu           time.Duration
	residentBytes uint64
	totals        *flotillav1.RecentCounts
}

// record takes a sample if one is due, and returns the vitals computed from the samples.
func (v *history) record(now time.Time, totals *flotillav1.RecentCounts, hasMemoryWaiters bool) *flotillav1.Vitals {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !hasMemoryWaiters || v.noMemoryWaitAt.IsZero() {
		v.noMemoryWaitAt = now
	}
	if len(v.samples) == 0 || now.Sub(v.samples[len(v.samples)-1].takenAt) >= vitalsEvery {
		user, system, _ := process.Usage()
		v.samples = append(v.samples, vitalSample{takenAt: now, cpu: user + system, residentBytes: process.ResidentBytes(), totals: totals})
	}
	for len(v.samples) > 1 && now.Sub(v.samples[1].takenAt) >= concern.DamagePeriod {
		v.samples = v.samples[1:]
	}
	last := v.samples[len(v.samples)-1]
	measured := &flotillav1.Vitals{MemoryBytes: last.residentBytes, MemoryWaitMs: now.Sub(v.noMemoryWaitAt).Milliseconds(), Recent: v.recentLocked(now, totals)}
	if len(v.samples) > 1 && !v.inVirtualTime {
		before := v.samples[len(v.samples)-2]
		measured.BusyCores = float32(last.cpu-before.cpu) / float32(last.takenAt.Sub(before.takenAt)) / float32(max(1, v.sharedBy))
	}
	return measured
}

// recentLocked subtracts from each total what it was when its period began.
func (v *history) recentLocked(now time.Time, t *flotillav1.RecentCounts) *flotillav1.RecentCounts {
	totalsAgo := func(period time.Duration) *flotillav1.RecentCounts {
		for _, s := range slices.Backward(v.samples) {
			if now.Sub(s.takenAt) >= period {
				return s.totals
			}
		}
		return new(flotillav1.RecentCounts)
	}
	shortAgo, longAgo := totalsAgo(concern.ShortPeriod), totalsAgo(concern.LongPeriod)
	increase := func(total, before uint64) uint64 { return total - min(total, before) } // CONFIG RESETSTAT lowers some totals.
	slow := uint64(0)
	if v.slowSpanLocked(now) >= slowSpanMin {
		slow = increase(t.SlowReadsAndWrites, longAgo.SlowReadsAndWrites)
	}
	return &flotillav1.RecentCounts{
		Requests:           increase(t.Requests, shortAgo.Requests),
		FailedRequests:     increase(t.FailedRequests, shortAgo.FailedRequests),
		MemoryRefusals:     increase(t.MemoryRefusals, shortAgo.MemoryRefusals),
		ConnectionRefusals: increase(t.ConnectionRefusals, shortAgo.ConnectionRefusals),
		ReadsAndWrites:     increase(t.ReadsAndWrites, longAgo.ReadsAndWrites),
		SlowReadsAndWrites: slow,
		Syncs:              increase(t.Syncs, longAgo.Syncs),
		SlowSyncs:          increase(t.SlowSyncs, longAgo.SlowSyncs),
		BusyRefusals:       increase(t.BusyRefusals, longAgo.BusyRefusals),
		SpaceRefusals:      increase(t.SpaceRefusals, longAgo.SpaceRefusals),
		StoreStalledMs:     increase(t.StoreStalledMs, longAgo.StoreStalledMs),
		Standstills:        increase(t.Standstills, totalsAgo(concern.StandstillPeriod).Standstills),
		DamageFindings:     increase(t.DamageFindings, totalsAgo(concern.DamagePeriod).DamageFindings),
	}
}

// slowSpanLocked returns the time between the first and the last slow request within concern.LongPeriod.
func (v *history) slowSpanLocked(now time.Time) time.Duration {
	var first, last time.Time
	for i := len(v.samples) - 1; i > 0 && now.Sub(v.samples[i].takenAt) < concern.LongPeriod; i-- {
		if v.samples[i].totals.SlowReadsAndWrites > v.samples[i-1].totals.SlowReadsAndWrites {
			first = v.samples[i].takenAt
			last = cmp.Or(last, first)
		}
	}
	return last.Sub(first)
}

package requeststats

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestBuckets(t *testing.T) {
	for latency, want := range map[time.Duration]int{
		-time.Second: 0, 0: 0, 50 * time.Microsecond: 0, 51 * time.Microsecond: 1, 100 * time.Microsecond: 1, 101 * time.Microsecond: 2,
		firstBucketBound << 18: 18, firstBucketBound<<18 + 1: 19, time.Hour: 19,
	} {
		if got := bucketOf(latency); got != want {
			t.Errorf("%v is in bucket %d, want %d", latency, got, want)
		}
	}
}

// TestHistory checks that each sample has the counts since the previous one, that samples
// are kept for an hour, and that they stay in order if the clock is set back.
func TestHistory(t *testing.T) {
	var counters [KindCount]Counter
	h := NewHistory(func() (all Counts) {
		for k := range counters {
			all[k] = counters[k].Count()
		}
		return all
	})
	counters[Read].Add(60*time.Microsecond, 5 /* n */, 1 /* invalid */, 2 /* failed */)
	counters[Write].Add(time.Microsecond, 3, 0, 0)
	counters[Blocking].Add(time.Second, 1, 0, 0)
	h.addSample(10_000 /* endMs */)
	counters[Write].Add(time.Microsecond, 1, 0, 0)
	h.addSample(20_000)
	all := h.SamplesAfter(0)
	if s := all[0]; len(all) != 2 || s.EndMs != 10_000 || s.Reads != 5 || s.Writes != 3 || s.Others != 1 || s.Errors != 3 || !slices.Equal(s.Latencies, []uint64{3, 5}) {
		t.Errorf("the first of %d samples is %v", len(all), s)
	}
	if s := h.SamplesAfter(10_000); len(s) != 1 || s[0].Writes != 1 || s[0].Reads != 0 {
		t.Errorf("got %v after the first sample, want one sample with one write", s)
	}
	for end := int64(3); end < 500; end++ {
		h.addSample(end * 10_000)
	}
	h.addSample(4_000_000) // The clock was set back.
	all = h.SamplesAfter(0)
	if !slices.IsSortedFunc(all, func(a, b *flotillav1.Requests) int { return int(a.EndMs - b.EndMs) }) || all[len(all)-1].EndMs != 4_000_000 || len(all) > samplesMax {
		t.Errorf("%d samples end with %v, want at most samplesMax, sorted, ending at 4000000", len(all), all[len(all)-1])
	}
}

func TestLatest(t *testing.T) {
	var l Latest[int]
	for i := range 3 * LatestMax / 2 {
		l.Add(i)
	}
	items, added := l.Items()
	if len(items) != LatestMax || items[0] != 3*LatestMax/2-1 || items[LatestMax-1] != LatestMax/2 || added != 3*LatestMax/2 {
		t.Errorf("%d of %d items, from %d to %d; want the last LatestMax, newest first", len(items), added, items[0], items[len(items)-1])
	}
	l.Clear()
	for i := range LatestMax + 1 {
		l.Add(i)
	}
	if items, _ := l.Items(); len(items) != LatestMax || items[0] != LatestMax || items[LatestMax-1] != 1 {
		t.Errorf("after Clear and LatestMax+1 new items: got %v, want all but the first, newest first", items)
	}
}

package headroom

import (
	"math"
	"testing"
	"time"
)

const mib = 1 << 20

func TestThePercentOfABusyHeap(t *testing.T) {
	for _, c := range []struct {
		name               string
		live, roots, limit int64
		want               int
	}{
		{"a small heap grows to the largest minimum", 32 * mib, 0, 9000 * mib, 300},
		{"so it does without a limit", 32 * mib, 0, math.MaxInt64, 300},
		{"stacks count like live objects", 32 * mib, 32 * mib, 9000 * mib, 100},
		{"the percentage is rounded down", 33 * mib, 0, 9000 * mib, 275},
		{"a budget of 384 MiB allows 96 MiB", 32 * mib, 0, 288 * mib, 200},
		{"the smallest budget allows nothing", 32 * mib, 0, 96 * mib, BasePercent},
		{"a heap that reaches the minimum anyway", 86 * mib, 0, 9000 * mib, BasePercent},
		{"a large heap", 100_000 * mib, 100 * mib, 200_000 * mib, BasePercent},
		{"a tiny heap", mib, 0, 9000 * mib, percentMax},
		{"before the first collection", 0, 0, 9000 * mib, percentMax},
		{"a limit of zero", 32 * mib, 0, 0, BasePercent},
	} {
		if got := busyPercent(observation{liveBytes: c.live, rootBytes: c.roots, limitBytes: c.limit}); got != c.want {
			t.Errorf("%s: got %d, want %d", c.name, got, c.want)
		}
	}
}

func TestOnlyABusyHeapGrows(t *testing.T) {
	start := time.Unix(0, 0)
	p := policy{percent: BasePercent, windowStart: start}
	// Each line follows from the ones before it. Sizes are in MiB.
	for _, c := range []struct {
		name                            string
		seconds, allocated, live, limit int64
		wantPercent                     int
		wantsRelease                    bool
	}{
		{"a light load", 9, 14, 32, 9000, BasePercent, false},
		{"its window ends", 10, 15, 32, 9000, BasePercent, false},
		{"light loads do not add up", 15, 30, 32, 9000, BasePercent, false},
		{"a heavy load", 16, 31, 32, 9000, 300, false},
		{"the live heap grows", 17, 35, 48, 9000, 150, false},
		{"the limit falls", 18, 40, 48, 288, 100, false},
		{"a short pause", 25, 40, 32, 9000, 300, false},
		{"the process is idle", 26, 40, 32, 9000, BasePercent, true},
		{"memory is released only once", 40, 40, 32, 9000, BasePercent, false},
		{"a large heap is busy", 41, 900, 700, 9000, BasePercent, false},
		{"it has nothing to release", 60, 900, 700, 9000, BasePercent, false},
	} {
		var releases bool
		p, releases = p.step(observation{now: start.Add(time.Duration(c.seconds) * time.Second),
			liveBytes: c.live * mib, allocatedBytes: c.allocated * mib, limitBytes: c.limit * mib})
		if p.percent != c.wantPercent || releases != c.wantsRelease {
			t.Errorf("%s: got %d %% and release %t, want %d %% and %t", c.name, p.percent, releases, c.wantPercent, c.wantsRelease)
		}
	}
}

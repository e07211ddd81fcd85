package copyrate

import (
	"testing"
	"time"
)

var start = time.Unix(1000, 0)

// piecesIn returns how many pieces of 100 bytes a copy transfers in 100 seconds. Before each piece it calls beside,
// whose result is the time by which the copy is late.
func piecesIn(l *Limiter, beside func(now time.Time) time.Duration) (pieces int) {
	for now := start; now.Sub(start) < 100*time.Second; pieces++ {
		now = now.Add(beside(now))
		l.CountData(now, 100)
		now = latest(now, l.NextAt())
	}
	return pieces
}

func TestShareOfData(t *testing.T) {
	for name, test := range map[string]struct {
		changes  int
		lateness time.Duration
		want     int
	}{
		"alone":                        {want: 1000},
		"always late":                  {lateness: 50 * time.Millisecond, want: 1000},
		"beside as many changes":       {changes: 100, want: 500},
		"beside an endless catch-up":   {changes: 1 << 30, want: 1000 / ShareDivisor},
		"beside changes, if it's late": {changes: 300, lateness: 50 * time.Millisecond, want: 250},
	} {
		l := &Limiter{BytesPerSecond: 1000, Burst: 100 * time.Millisecond}
		got := piecesIn(l, func(now time.Time) time.Duration {
			l.CountChanges(now, test.changes)
			return test.lateness
		})
		if got < test.want || got > test.want+2 {
			t.Errorf("%s: a copy transfers %d pieces, want %d", name, got, test.want)
		}
	}
}

func TestChangesAreForgotten(t *testing.T) {
	l := &Limiter{BytesPerSecond: 1000}
	l.CountChanges(start, 1<<30)
	l.CountData(start, 1000)
	if wait, want := l.NextAt().Sub(start), DebtMax+time.Second; wait != want {
		t.Errorf("a copy waits for %v, want %v", wait, want)
	}
}

func TestChangesDoNotShortenAWait(t *testing.T) {
	l := &Limiter{BytesPerSecond: 1000}
	l.CountData(start, 60_000)
	l.CountChanges(start, 1)
	if wait := l.NextAt().Sub(start); wait != time.Minute {
		t.Errorf("a copy waits for %v, want a minute", wait)
	}
}

func TestOnlyTheBurstIsSavedUp(t *testing.T) {
	l := &Limiter{BytesPerSecond: 1000, Burst: 100 * time.Millisecond}
	l.CountData(start, 1)
	now := start.Add(time.Hour)
	l.CountData(now, 1000)
	if wait := l.NextAt().Sub(now); wait != 900*time.Millisecond {
		t.Errorf("after an idle hour a copy waits for %v, want 900ms", wait)
	}
}

func TestNoLimit(t *testing.T) {
	for _, rate := range []int64{0, -1} {
		l := &Limiter{BytesPerSecond: rate}
		l.CountChanges(start, 1<<30)
		l.CountData(start, 1<<30)
		if l.NextAt().After(start) {
			t.Errorf("at the rate %d a copy waits until %v", rate, l.NextAt())
		}
	}
}

func TestOnlyARateThatCopiesWaitForIsLimiting(t *testing.T) {
	for fetchTime, want := range map[time.Duration]bool{50 * time.Millisecond: true, 150 * time.Millisecond: false} {
		l, now := Limiter{BytesPerSecond: 1000}, time.Unix(1000, 0)
		for range 20 {
			now = now.Add(l.Delay(now))
			l.CountData(now, 100)
			now = now.Add(fetchTime)
		}
		if got := l.IsLimiting(now); got != want {
			t.Errorf("if a page takes %v, IsLimiting is %t", fetchTime, got)
		}
		if l.IsLimiting(now.Add(5 * time.Second)) {
			t.Errorf("if a page takes %v, the rate still counts as limiting after the end of the copy", fetchTime)
		}
	}
}

package tick

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// TestTickersAreAligned checks that tickers tick at the same times, regardless of when
// they were started.
func TestTickersAreAligned(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const interval = 50 * time.Millisecond
		for range 3 {
			time.Sleep(7 * time.Millisecond)
			ticker := New(interval)
			defer ticker.Stop()
			for range 2 {
				<-ticker.C
				if late := time.Since(origin) % interval; late != 0 {
					t.Errorf("a tick is %v late", late)
				}
				ticker.ScheduleNext()
			}
		}
	})
}

func TestUntilNext(t *testing.T) {
	for _, c := range []struct{ elapsed, want time.Duration }{{0, 100}, {1, 99}, {99, 1}, {100, 100}, {250, 50}} {
		if got := untilNext(c.elapsed, 100 /* interval */); got != c.want {
			t.Errorf("at %d the next tick comes in %d instead of %d", c.elapsed, got, c.want)
		}
	}
}

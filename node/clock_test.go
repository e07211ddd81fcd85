package node

import (
	"testing"
	"time"
)

// TestClusterTime checks that the clocks are read only once in each clusterTimeCacheFor, and
// that the time advances in between.
func TestClusterTime(t *testing.T) {
	reads, medianMillis := 0, int64(1_000_000)
	c := clusterTime{clock: func(time.Time) int64 { reads++; return medianMillis }}
	start := time.Now()
	for _, step := range []struct {
		elapsed   time.Duration
		want      int64
		wantReads int
	}{
		{0, 1_000_000, 1},
		{clusterTimeCacheFor - time.Millisecond, 1_000_199, 1},
		{clusterTimeCacheFor, 1_000_000, 2},
	} {
		if got := c.At(start.Add(step.elapsed)); got != step.want || reads != step.wantReads {
			t.Errorf("after %v: %d, read %d times; want %d, %d", step.elapsed, got, reads, step.want, step.wantReads)
		}
	}
}

package clock

import (
	"testing"
	"time"
)

// TestClusterTime checks that the clocks are read only once in each clusterTimeCacheFor, and
// that the time advances in between.
func TestClusterTime(t *testing.T) {
	reads, medianMillis := 0, int64(1_000_000)
	c := ClusterTime{clock: func(time.Time) int64 { reads++; return medianMillis }}
	start := time.Now()
	// The fake median never changes, so each new reading sets the time back to it.
	for _, step := range []struct {
		elapsed   time.Duration
		want      int64
		wantReads int
	}{
		{elapsed: 0, want: 1_000_000, wantReads: 1},
		{elapsed: clusterTimeCacheFor - time.Millisecond, want: 1_000_199, wantReads: 1},
		{elapsed: clusterTimeCacheFor, want: 1_000_000, wantReads: 2},
	} {
		if got := c.At(start.Add(step.elapsed)); got != step.want || reads != step.wantReads {
			t.Errorf("after %v: %d, read %d times; want %d, %d", step.elapsed, got, reads, step.want, step.wantReads)
		}
	}
}

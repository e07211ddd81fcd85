package backupcmd

import (
	"testing"
	"time"
)

// TestRateWindowText adds one sample after another to the same window. done and expected are numbers of bytes.
func TestRateWindowText(t *testing.T) {
	now := time.Now()
	p := rateWindow{{at: now}}
	for _, x := range []struct {
		elapsed        time.Duration
		done, expected int64
		want           string
	}{
		{0, 0, 0, "0 B"},
		{10 * time.Second, 10 << 20, 100 << 20, "10.0 MiB of about 100.0 MiB at 1.0 MiB/s, 1m30s left"},
		{20 * time.Second, 20 << 20, 100 << 20, "20.0 MiB of about 100.0 MiB at 1.0 MiB/s, 1m20s left"},
		{40 * time.Second, 80 << 20, 110 << 20, "80.0 MiB of about 110.0 MiB at 2.3 MiB/s, 13s left"}, // The rate covers the last 30 seconds.
		{45 * time.Second, 120 << 20, 110 << 20, "120.0 MiB at 3.1 MiB/s"},
		{100 * time.Second, 120 << 20, 200 << 20, "120.0 MiB of about 200.0 MiB"}, // There is no rate without progress in the window.
	} {
		if got := p.text(now.Add(x.elapsed), x.done, x.expected); got != x.want {
			t.Errorf("after %v: %q, want %q", x.elapsed, got, x.want)
		}
	}
}

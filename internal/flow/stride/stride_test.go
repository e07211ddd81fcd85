package stride

import (
	"testing"
	"time"
)

func TestRequestsGrowOnlyOnADistantAndWideLink(t *testing.T) {
	s := New(100, 500)
	for _, step := range []struct {
		name                string
		tookMs, bytes, want int
	}{
		{"near", 2, 100, 100},
		{"nearly empty", 60, 10, 100},
		{"distant", 60, 100, 200},
		{"long enough", 700, 200, 200},
		{"distant again", 60, 200, 400},
		{"at the limit", 60, 400, 500},
		{"idle", 60, 0, 250},
		{"timed out", 5000, 0, 100},
	} {
		s.Observe(time.Duration(step.tookMs)*time.Millisecond, step.bytes)
		if s.Bytes() != step.want {
			t.Fatalf("%s: got %d bytes, want %d", step.name, s.Bytes(), step.want)
		}
	}
}

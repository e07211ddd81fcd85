package multiraft

import (
	"testing"
	"time"
)

func TestTheGapBetweenIndexRequests(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		name string
		// One answer takes the time first, and then laterCount answers take the time later.
		first, later time.Duration
		laterCount   int
		want         time.Duration
	}{
		{"loopback", ms / 10, ms / 10, 100, indexRequestWait},
		{"busy loopback", ms / 10, 5 * ms, 100, indexRequestWait},
		{"a slow first answer", 500 * ms, ms / 10, 1, indexRequestWait},
		{"close zones", 3 * ms, 3 * ms, 100, ms},
		{"close zones with busy nodes", 3 * ms, 15 * ms, 1, 13 * ms},
		{"distant zones", 80 * ms, 80 * ms, 100, 10 * ms},
		{"the leader has moved far away", ms / 10, 80 * ms, 10_000, 10 * ms},
		{"continents", 300 * ms, 300 * ms, 100, indexRequestWait},
	} {
		var p readPace
		p.noteAnswer(c.first)
		for range c.laterCount {
			p.noteAnswer(c.later)
		}
		if got := p.gap().Round(ms); got != c.want {
			t.Errorf("%s: the gap is %v, want %v", c.name, got, c.want)
		}
	}
}

package importer

import (
	"sync"
	"time"
)

const (
	samplesMax = 4096            // that are not applied yet. Beyond it, every other one is dropped
	rateWindow = 5 * time.Second // over which the rate of a stream is measured
	backlogMax = time.Hour       // a backlog that lasts longer is not worth a word
)

// sample says that a master's stream had all its writes until some time before an offset.
type sample struct {
	offset int64
	source int64     // that time by the master's clock, unix ms
	local  time.Time // and by ours
}

// gauge finds the master's time of what has been applied. It has no clock.
type gauge struct {
	mu      sync.Mutex // guards all
	applied int64      // offset
	reached sample     // the last one that is applied
	guessed bool       // reached is only what was known at the start
	ahead   []sample   // ascending
	window  sample     // where the present rateWindow began
	backlog time.Duration
}

// reading is what a gauge shows.
type reading struct {
	applied      int64
	source       int64 // see sample
	guessed      bool
	lag, backlog time.Duration
}

func (g *gauge) read(now time.Time) reading {
	g.mu.Lock()
	defer g.mu.Unlock()
	return reading{g.applied, g.reached.source, g.guessed, max(0, now.Sub(g.reached.local)), g.backlog}
}

// add takes a sample, and the size of the master's backlog.
func (g *gauge) add(s sample, backlogBytes int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.ahead) == samplesMax {
		for i := range samplesMax / 2 {
			g.ahead[i] = g.ahead[2*i]
		}
		g.ahead = g.ahead[:samplesMax/2]
	}
	g.ahead = append(g.ahead, s)
	g.catchUp()
	if took := s.local.Sub(g.window.local); took >= rateWindow {
		if !g.window.local.IsZero() {
			g.backlog = lasts(backlogBytes, float64(s.offset-g.window.offset)/took.Seconds())
		}
		g.window = s
	}
}

// lasts is how long a backlog lasts at a rate in bytes a second, 0 if that is above backlogMax.
func lasts(bytes int64, rate float64) time.Duration {
	if seconds := float64(bytes) / rate; rate > 0 && seconds < backlogMax.Seconds() {
		return time.Duration(seconds * float64(time.Second))
	}
	return 0
}

// apply notes that the cluster has the stream up to an offset.
func (g *gauge) apply(offset int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.applied = offset
	g.catchUp()
}

// forget drops the samples that are not applied. After a failover their offsets may never come.
func (g *gauge) forget() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.ahead = nil
}

func (g *gauge) catchUp() {
	for len(g.ahead) > 0 && g.ahead[0].offset <= g.applied {
		g.reached, g.ahead, g.guessed = g.ahead[0], g.ahead[1:], false
	}
}

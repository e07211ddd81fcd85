package plan

import "time"

const (
	// quickLoad is a time that calls can wait for any number of partitions.
	quickLoad = 100 * time.Millisecond
	// windowMax limits how many partitions a worker gets in one round.
	windowMax = 1024
	// windowLife is for how many TTLs after its last load a worker's window counts.
	windowLife = 6
	// A load times out after timeoutFactor times the longest successful one, and at least timeoutMin TTLs.
	timeoutFactor = 10
	timeoutMin    = 3
)

// Pace finds a worker process's window: how many of an application's partitions (see client/partition) it can load at once
// without making their callers wait much longer. A TTL is that of the worker's lease. The zero value has a window of 1.
type Pace struct {
	window int
	until  Millis
	// single is the time of the last load that has run alone.
	single time.Duration
	// loads counts the loads since the window has changed, and slowest is the longest of them.
	loads   int
	slowest time.Duration
}

// Window returns the values for Report.Window and Report.WindowUntil.
func (p *Pace) Window() (window int, until Millis) { return max(1, p.window), p.until }

// Loaded records a successful load. After as many as the window holds, the window doubles if none of them took more than
// 1.5 single loads, and otherwise halves.
func (p *Pace) Loaded(took time.Duration, wasAlone bool, now, ttl Millis) {
	if began := now - MillisOf(took); began >= p.until {
		p.Reset()
	}
	p.until = now + windowLife*ttl
	if wasAlone {
		p.single = took
	}
	p.loads, p.slowest = p.loads+1, max(p.slowest, took)
	window, _ := p.Window()
	if p.loads < window {
		return
	}
	if p.slowest <= max(quickLoad, p.single*3/2) {
		p.window = min(2*window, windowMax)
	} else {
		p.window = window / 2
	}
	p.loads, p.slowest = 0, 0
}

// Reset makes the window 1, as after a failure.
func (p *Pace) Reset() { p.window, p.loads, p.slowest = 1, 0, 0 }

// LoadTimeout returns the default limit for the first attempt of a load. It is 0, which means none, if no load time is known
// or no other worker could do better.
func (t Table) LoadTimeout(ownLongestLoad, ttl Millis) Millis {
	longest := max(t.LongestLoad, ownLongestLoad)
	if longest == 0 || len(t.Workers) < 2 {
		return 0
	}
	return max(timeoutFactor*longest, timeoutMin*ttl)
}

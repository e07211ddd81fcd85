// Package bubble runs tests in virtual time, also under the race detector. A bubble is the group of goroutines that
// share one virtual clock; see package testing/synctest.
package bubble

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// Test is like [synctest.Test], and tests should use it instead. The race detector of Go 1.26 crashes the process
// if timers of one bubble expire on two processors at once. That happens if a callback of time.AfterFunc runs while
// another goroutine checks a timer's channel. So under the race detector, Test limits the process to one processor
// while a bubble runs.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if race {
		singleProcessor.enter()
		defer singleProcessor.leave()
	}
	synctest.Test(t, f)
}

var singleProcessor processorLimit

// processorLimit limits the process to one processor while any bubble is running.
type processorLimit struct {
	// mu guards the fields below.
	mu      sync.Mutex
	bubbles int
	// originalProcs is the value of GOMAXPROCS before the first bubble began.
	originalProcs int
}

func (p *processorLimit) enter() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bubbles++
	if p.bubbles == 1 {
		p.originalProcs = runtime.GOMAXPROCS(1)
	}
}

func (p *processorLimit) leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bubbles--
	if p.bubbles == 0 {
		runtime.GOMAXPROCS(p.originalProcs)
	}
}

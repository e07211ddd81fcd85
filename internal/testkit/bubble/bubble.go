// Package bubble runs tests in virtual time, also under the race detector.
package bubble

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
)

// Test is [synctest.Test]. Use it instead, because the race detector of Go 1.26 crashes the
// process if timers of one bubble expire on two processors at once: a callback of
// time.AfterFunc runs while another goroutine looks at the channel of a timer. So with the
// race detector the process has one processor while a bubble runs.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if race {
		single.enter()
		defer single.leave()
	}
	synctest.Test(t, f)
}

var single processors

// processors limits the process to one processor while a test needs that.
type processors struct {
	mu     sync.Mutex // guards what follows
	inside int
	before int // processors when the first entered
}

func (p *processors) enter() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.inside++
	if p.inside == 1 {
		p.before = runtime.GOMAXPROCS(1)
	}
}

func (p *processors) leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.inside--
	if p.inside == 0 {
		runtime.GOMAXPROCS(p.before)
	}
}

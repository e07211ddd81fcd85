package stopwatch

import (
	"runtime"
	"sync/atomic"
	"time"
)

// threadsMax limits the goroutines that are bound to threads, because each keeps its thread while it is preempted. Further
// long work is taken to share the cores equally.
const threadsMax = 64

// Clock is shared by the watches of a node. A nil Clock measures nothing.
type Clock struct {
	epoch time.Time
	cores int64
	// longRuns counts the running watches of long work.
	longRuns atomic.Int64
}

// NewClock returns a clock for a node with the given number of cores.
func NewClock(cores int) *Clock { return &Clock{epoch: time.Now(), cores: int64(cores)} }

// Watch measures the processor time of one piece of work at a time. Long work is locked to its OS thread and uses that
// thread's CPU clock. Short work uses the elapsed time, which is cheaper to read. The zero value is stopped.
type Watch struct {
	// clock is nil while the watch is stopped.
	clock *Clock
	// began is the reading at the start, or at the end of the last pause. beforePause is the time up to that pause.
	began, beforePause time.Duration
	isLong, hasThread  bool
}

// Start starts the watch, unless it is running. The same goroutine must stop it.
func (w *Watch) Start(c *Clock, isLong bool) {
	if c == nil || w.clock != nil {
		return
	}
	*w = Watch{clock: c, isLong: isLong}
	if isLong && c.longRuns.Add(1) <= threadsMax && hasThreadClock {
		w.hasThread = true
		runtime.LockOSThread()
	}
	w.began = w.read()
}

func (w *Watch) read() time.Duration {
	if w.hasThread {
		return threadTime()
	}
	return time.Since(w.clock.epoch)
}

// Stop returns the time since the start, or 0 if the watch was not running.
func (w *Watch) Stop() time.Duration {
	if w.clock == nil {
		return 0
	}
	return w.stop()
}

func (w *Watch) stop() time.Duration {
	c, used := w.clock, max(0, w.read()-w.began)
	w.clock = nil
	if w.isLong {
		if runs := c.longRuns.Add(-1) + 1; w.hasThread {
			runtime.UnlockOSThread()
		} else if runs > c.cores {
			used = used * time.Duration(c.cores) / time.Duration(runs)
		}
	}
	return w.beforePause + used
}

// Pause leaves out the time of a function that waits.
func (w *Watch) Pause(wait func()) {
	c := w.clock
	used := w.Stop()
	wait()
	w.Start(c, w.isLong)
	w.beforePause = used
}

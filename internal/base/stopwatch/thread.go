//go:build linux || darwin

package stopwatch

import (
	"time"

	"golang.org/x/sys/unix"
)

const hasThreadClock = true

// threadTime returns the processor time of the calling thread, or 0 if the kernel refuses to tell.
func threadTime() time.Duration {
	var t unix.Timespec
	if unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t) != nil {
		return 0
	}
	return time.Duration(t.Nano())
}

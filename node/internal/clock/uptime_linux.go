package clock

import (
	"time"

	"golang.org/x/sys/unix"
)

// uptime returns the time since the machine started. Unlike the monotonic clock of package
// time, it includes the time for which the machine was suspended.
func uptime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &t); err != nil {
		return monotonic() // A sandbox may lack this clock. Every call then fails, so the two clocks are never mixed.
	}
	return time.Duration(t.Nano())
}

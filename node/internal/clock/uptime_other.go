//go:build !linux

package clock

import "time"

// uptime returns the time since the process started, without the time for which the machine
// was suspended. So when the machine wakes up, clockFilter sees a jump of the wall clock.
func uptime() time.Duration { return monotonic() }

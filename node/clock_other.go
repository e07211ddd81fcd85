//go:build !linux

package node

import "time"

// uptime returns the time since the process started, without the time for which the machine
// was suspended. The wall clock of a machine that wakes up has therefore jumped; see
// clockFilter.
func uptime() time.Duration { return monotonic() }

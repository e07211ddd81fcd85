//go:build !unix

package process

import "time"

// Usage returns zeros, because this system does not report the processor time and peak memory of a process.
func Usage() (user, system time.Duration, peakBytes uint64) { return 0, 0, 0 }

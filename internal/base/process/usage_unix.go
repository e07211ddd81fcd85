//go:build unix

package process

import (
	"runtime"
	"syscall"
	"time"
)

// Usage returns the processor time of the process, and the most memory that it has had.
func Usage() (user, system time.Duration, peakBytes uint64) {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0, 0, 0
	}
	peakBytes = uint64(u.Maxrss)
	if runtime.GOOS != "darwin" { // Maxrss is in bytes on macOS, and in KiB elsewhere.
		peakBytes <<= 10
	}
	return time.Duration(u.Utime.Nano()), time.Duration(u.Stime.Nano()), peakBytes
}

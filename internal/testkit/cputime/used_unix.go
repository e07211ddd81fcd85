//go:build unix

package cputime

import (
	"syscall"
	"time"
)

func used() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		// Getrusage fails only for invalid arguments.
		panic(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

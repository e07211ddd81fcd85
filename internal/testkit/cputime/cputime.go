// Package cputime measures work for tests that tell a linear algorithm from a quadratic one. Unlike
// the clock, CPU time does not advance while other processes have the CPU, or while this one is stopped.
package cputime

import "time"

// Measure returns the CPU time that the process uses while the given function runs. The test must not be parallel.
func Measure(work func()) time.Duration {
	usedBefore := used()
	work()
	return used() - usedBefore
}

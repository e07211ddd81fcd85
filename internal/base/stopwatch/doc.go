// Package stopwatch measures the processor time of some work in one goroutine.
//
// Go has no such clock for goroutines. So long work is bound to its thread, whose clock the kernel keeps. That takes two
// system calls, which is too much for short work. Short work is rarely interrupted, and gets the time that has passed. So
// does all work on systems without a clock for threads.
package stopwatch

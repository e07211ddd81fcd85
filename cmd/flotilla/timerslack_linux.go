package main

import (
	"os"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Timer slack is how long Linux may delay the end of a thread's sleep to join it with others.
const (
	linuxTimerSlack  = 50 * time.Microsecond // the default of a process
	serverTimerSlack = 2 * time.Millisecond  // well below every timeout and tick of ours
)

// Only the first thread knows which signal the process gets when its parent dies, so it must be the one to exec.
func init() { runtime.LockOSThread() }

// relaxTimers makes Go's monitor thread sleep longer. While any goroutine is in a system
// call, the monitor wakes every 20 us. In a server that syncs its log all the time these
// thread switches are a third of all CPU time.
//
// The monitor starts before main, and threads inherit their slack. So the process replaces
// itself once, with the same PID. It must not have read or opened anything before, nor listen
// for signals. A slack that was set from outside stays.
func relaxTimers() {
	defer runtime.UnlockOSThread() // exec keeps the slack of the calling thread
	if slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err != nil || time.Duration(slack) != linuxTimerSlack {
		return
	}
	executable, err := os.Executable()
	if err != nil {
		return
	}
	if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(serverTimerSlack), 0, 0, 0); err != nil {
		return
	}
	_ = syscall.Exec(executable, os.Args, os.Environ()) // returns only on failure; the monitor then keeps its slack
}

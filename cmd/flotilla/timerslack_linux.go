package main

import (
	"os"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Timer slack is how long Linux may delay a thread's wake-up in order to coalesce it with others.
const (
	linuxTimerSlack = 50 * time.Microsecond
	// serverTimerSlack is well below all of our timeouts and ticks.
	serverTimerSlack = 2 * time.Millisecond
)

// The parent-death signal is a property of the main thread, so that thread must be the one to call exec.
func init() { runtime.LockOSThread() }

// relaxTimers makes the Go runtime's monitor thread (sysmon) sleep longer. While any goroutine is in a system call,
// the monitor wakes every 20 us. In a server that constantly syncs its log, these context switches take a third of
// all CPU time, as "redis-benchmark -c 1 -t set" shows at a single node that is built without this function.
//
// The monitor starts before main, and threads inherit their slack. So the process re-executes itself once, keeping
// its PID. Call relaxTimers before the process reads or opens anything, or listens for signals. It leaves a slack
// alone that differs from Linux's default.
//
// The price is that timers fire late by up to the slack, and that debuggers see an exec. Setting only the monitor's
// slack through /proc would need privileges.
func relaxTimers() {
	defer runtime.UnlockOSThread() // exec keeps the slack of the calling thread.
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
	_ = syscall.Exec(executable, os.Args, os.Environ()) // Exec returns only on failure. The monitor then keeps its slack.
}

//go:build process && long

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestTimerSlackOfThreads checks that all threads of a server have the timer slack that keeps the Go runtime's
// sysmon thread from waking thousands of times a second.
func TestTimerSlackOfThreads(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("SKIPPED: timer slack is Linux's")
	}
	d := processes.BootstrapDev(t, 3, cluster.Shape{})
	pid := d.Process(0).Cmd.Process.Pid
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
	if err != nil || len(threads) == 0 {
		t.Fatalf("no threads of process %d: %v", pid, err)
	}
	for _, thread := range threads {
		slack, err := os.ReadFile(filepath.Join("/proc", filepath.Base(thread), "timerslack_ns"))
		if os.IsPermission(err) {
			t.Skip("SKIPPED: another process's timer slack is for CAP_SYS_NICE to read")
		}
		if os.IsNotExist(err) {
			continue // the thread has ended
		}
		if got := strings.TrimSpace(string(slack)); err != nil || got != "2000000" {
			t.Errorf("thread %s has a slack of %s ns (%v)", filepath.Base(thread), got, err)
		}
	}
}

package finder

import (
	"bytes"
	"fmt"
	"testing"
	"time"
)

// TestRedirectLoops checks that a connection stops getting MOVED only if it repeats one command many times and for some
// time.
func TestRedirectLoops(t *testing.T) {
	var conns [4]Redirects
	began := time.Now()
	isStuck := func(conn uint64, command string, elapsed time.Duration) bool {
		return conns[conn].RecordAndCheckStuck(bytes.Fields([]byte(command)), began.Add(elapsed))
	}
	// Connection 1 sends different commands for a long time. Connection 2 repeats one command, but no time passes.
	// Connection 3 repeats one command only once, an hour later.
	for i := range 10 * loopRepeats {
		if isStuck(1, fmt.Sprint("set k ", i), time.Duration(i)*loopTime) || isStuck(2, "incr k", 0) {
			t.Fatalf("command %d of a pipeline is taken for a loop", i)
		}
	}
	if isStuck(3, "incr k", 0) || isStuck(3, "incr k", time.Hour) {
		t.Error("two commands are taken for a loop")
	}
	if !isStuck(2, "incr k", loopTime) || !isStuck(2, "get other", loopTime) {
		t.Error("a connection in a loop still gets MOVED")
	}
}

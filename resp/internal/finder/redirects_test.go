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
	stuck := func(conn uint64, command string, after time.Duration) bool {
		return conns[conn].Stuck(bytes.Fields([]byte(command)), began.Add(after))
	}
	for i := range 10 * loopRepeats {
		if stuck(1, fmt.Sprint("set k ", i), time.Duration(i)*loopTime) || stuck(2, "incr k", 0) {
			t.Fatalf("command %d of a pipeline is taken for a loop", i)
		}
	}
	if stuck(3, "incr k", 0) || stuck(3, "incr k", time.Hour) {
		t.Error("two commands are taken for a loop")
	}
	if !stuck(2, "incr k", loopTime) || !stuck(2, "get other", loopTime) {
		t.Error("a connection in a loop still gets MOVED")
	}
}

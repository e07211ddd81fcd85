package finder

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// TestRedirectLoops checks that a connection stops getting MOVED only if it repeats one command many times and for some
// time.
func TestRedirectLoops(t *testing.T) {
	var conns [4]loopDetector
	began := time.Now()
	isStuck := func(conn uint64, command string, elapsed time.Duration) bool {
		return conns[conn].recordAndCheckStuck(bytes.Fields([]byte(command)), began.Add(elapsed))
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

// lendingTopology returns the topology of a node that has just lent the slots below 8192 to the node with the index 2.
func lendingTopology() *Topology {
	return topologyAt(0, slotsMap(1), 0b1101, topologyAt(0, slotsMap(1), 0b1111, nil))
}

func TestWhichPipelinesBeginARedirect(t *testing.T) {
	for _, test := range []struct{ library, pipeline, want string }{
		{"", "300 9000 300 301", "[0 2 3]"},
		{"", "300 multi 300", "[]"},
		{"go-redis", "300 multi 300", "[0 2]"},
	} {
		c := &fakeConn{client: Client{Library: test.library}}
		if got := fmt.Sprint(c.send(lendingTopology(), test.pipeline)); got != test.want {
			t.Errorf("%+v: the commands %s get MOVED", test, got)
		}
	}
}

func TestWhatFollowsARedirectAfterTheTopologyHasChanged(t *testing.T) {
	for name, test := range map[string]struct {
		active uint
		// later holds what is sent, 100 ms apart, after the command "300:a" has got MOVED.
		later []string
		want  string
	}{
		"commands in flight follow it, but not for long": {0b1111, []string{"301 300:b", "300:c", "300:d"}, "[[1] [0] []]"},
		"a command that comes back is run":               {0b1111, []string{"300:a", "300:b"}, "[[] []]"},
		"nothing is sent to a node that is down":         {0b0001, []string{"300:b"}, "[[]]"},
	} {
		bubble.Test(t, func(t *testing.T) {
			r, c := lendingTopology(), new(fakeConn)
			c.send(r, "300:a")
			r = topologyAt(0, slotsMap(1), test.active, r)
			var got [][]int
			for _, pipeline := range test.later {
				time.Sleep(100 * time.Millisecond)
				got = append(got, c.send(r, pipeline))
			}
			if fmt.Sprint(got) != test.want {
				t.Errorf("%s: the commands %v get MOVED, want %s", name, got, test.want)
			}
		})
	}
}

func TestAConnectionRedirectsALimitedNumberOfSlots(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r, c := lendingTopology(), new(fakeConn)
		for slot := range begunSlotsMax {
			c.send(r, fmt.Sprint(slot))
		}
		atLimit := c.send(r, "300 0")
		time.Sleep(continueTime)
		if got := fmt.Sprint(atLimit, c.send(r, "300 0")); got != "[1] [0 1]" {
			t.Errorf("at the limit and later, the commands %s get MOVED", got)
		}
	})
}

func TestAStreamOnSeveralSlotsPausesWhenItsRedirectEnds(t *testing.T) {
	const gap = 10 * time.Millisecond
	r, c := lendingTopology(), new(fakeConn)
	c.send(r, "300")
	for elapsed := gap; elapsed < continueTime; elapsed += gap {
		pause := c.redirects.RecordWait(gap, gap)
		if moved := c.redirects.Decide(r, Command{Slot: NoSlot}, []int{9000, 300}, c); pause != 0 || moved.Addr == "" {
			t.Fatalf("after %s: got the pause %s and the redirect %v, want only a redirect", elapsed, pause, moved)
		}
	}
	if pause := c.redirects.RecordWait(gap, gap); pause != inFlightTime-gap || c.redirects.HasMovedSlots() {
		t.Errorf("got the pause %s, want %s and the end of the redirect", pause, inFlightTime-gap)
	}
	c.send(r, "300")
	if pause := c.redirects.RecordWait(continueTime, continueTime); pause != 0 {
		t.Errorf("a quiet connection pauses for %s", pause)
	}
}

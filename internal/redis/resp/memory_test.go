package resp

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestLargeRepliesThatNobodyReads checks that memory stays bounded although a pipeline's commands are accepted before
// the size of their values is known.
func TestLargeRepliesThatNobodyReads(t *testing.T) {
	loopback.Virtual(t, testLargeRepliesThatNobodyReads)
}

func testLargeRepliesThatNobodyReads(t *testing.T) {
	const memoryBytes, n = 16 << 20, 20
	s, _ := startModel(t, 1, func(o *Options) { o.HeldBytesMax = memoryBytes })
	observer := dial(t, s.Addr().String())
	value := strings.Repeat("v", 2<<20)
	observer.expect("+OK\r\n", "SET", "k", value)
	c := dial(t, s.Addr().String())
	c.send(strings.Repeat(array("GET", "k"), n) + array("SET", "done", "1"))
	wait.For(t, "all commands have run", func() bool { return observer.do("EXISTS", "done") == ":1\r\n" })
	if heldBytes := s.pool.held.Load(); heldBytes > memoryBytes*3/2 {
		t.Errorf("the node holds %d MiB", heldBytes>>20)
	}
	for i := range n {
		if got := c.reply(); len(got) < len(value) && (i == 0 || got != "-"+errUnread+"\r\n") {
			t.Errorf("reply %d is %q, want the value or, after the first, errUnread", i, got)
		}
	}
	if got := c.reply(); got != "+OK\r\n" {
		t.Errorf("the write got %q, want OK", got)
	}
	if got := c.do("GET", "k"); len(got) < len(value) {
		t.Errorf("a GET after the pipeline got %q, want the value", got)
	}
}

// TestLargeRepliesThatAreReadSlowly checks that the client gets all values, each from before the next write to its key,
// while the node holds only a few of them at a time.
func TestLargeRepliesThatAreReadSlowly(t *testing.T) {
	const shareBytes, keys, size = 1 << 20, 48, 128 << 10
	value := func(i int) string { return strings.Repeat(fmt.Sprintf("%04d", i), size/4) }
	for name, makeRead := range map[string]func(key string) (command, replyPrefix string){
		"get":      func(key string) (string, string) { return array("GET", key), "" },
		"crossing": func(key string) (string, string) { return array("MGET", "none", key), "*2\r\n$-1\r\n" },
		"multi": func(key string) (string, string) {
			return array("MULTI") + array("GET", key) + array("EXEC"), "+OK\r\n+QUEUED\r\n*1\r\n"
		},
	} {
		t.Run(name, func(t *testing.T) {
			loopback.Virtual(t, func(t *testing.T) {
				s, _ := startModel(t, 16, func(o *Options) { o.HeldBytesMax = 4 * shareBytes })
				c := dial(t, s.Addr().String())
				var reads, writes string
				for i := range keys {
					c.expect("+OK\r\n", "SET", fmt.Sprint(i), value(i))
					// This makes the connection expect small values.
					c.expect("$-1\r\n", "GET", "none")
					command, _ := makeRead(fmt.Sprint(i))
					reads = reads + command
					writes = writes + array("SET", fmt.Sprint(i), "new")
				}
				c.send(reads + writes)
				for i := range keys {
					time.Sleep(time.Second)
					if held := s.pool.held.Load(); held > 2*shareBytes+2*size {
						t.Fatalf("before reply %d, the node holds %d KiB", i, held>>10)
					}
					_, want := makeRead("")
					want += bulkOf(value(i))
					for got := ""; got != want; {
						got += c.reply()
						if !strings.HasPrefix(want, got) {
							t.Fatalf("reply %d is %.100q, want the value from before the write", i, got)
						}
					}
				}
				for range keys {
					if got := c.reply(); got != "+OK\r\n" {
						t.Fatalf("a write got %q, want OK", got)
					}
				}
				wait.For(t, "all memory is free", func() bool { return s.pool.held.Load() == 0 })
			})
		})
	}
}

func TestRepliesAboutTheServerAreLimited(t *testing.T) {
	s, _ := startModel(t, 1, nil)
	c := dial(t, s.Addr().String())
	expectRefusal := func(args ...string) {
		t.Helper()
		if got := c.do(args...); !strings.HasPrefix(got, "-"+unsupported) {
			t.Errorf("%.2q got %.100q, want UNSUPPORTED", args[:min(2, len(args))], got)
		}
	}
	expectRefusal(strings.Fields("COMMAND INFO" + strings.Repeat(" get", commandNamesMax+1))...)
	expectRefusal(strings.Fields("COMMAND DOCS" + strings.Repeat(" get", commandNamesMax+1))...)
	c.do("MULTI")
	c.do("SET", "k", "v")
	for range 100 {
		c.do("COMMAND")
	}
	expectRefusal("EXEC")
	c.expect(":0\r\n", "EXISTS", "k")
}

// TestLargeCommandsTakeTurns holds back the response to a large command. Small commands continue, and other large ones
// wait.
func TestLargeCommandsTakeTurns(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 1, func(o *Options) { o.HeldBytesMax = 32 << 20 })
		hold := make(chan struct{})
		m.hold = hold
		submittedCount := func() int {
			time.Sleep(100 * time.Millisecond)
			m.mu.Lock()
			defer m.mu.Unlock()
			return m.requests
		}
		largeCommand := append([]string{"SADD", "s"}, slices.Repeat([]string{"m"}, (8<<20)/argWeight)...)
		first, second, third := dial(t, s.Addr().String()), dial(t, s.Addr().String()), dial(t, s.Addr().String())
		first.send(array(largeCommand...))
		submittedCount()
		second.send(array("MULTI") + array(largeCommand...) + array("EXEC"))
		third.send(array("SET", "k", "v"))
		if n := submittedCount(); n != 2 {
			t.Errorf("%d requests are under way, want the first large one and the small one", n)
		}
		close(hold)
		got := first.reply() + second.reply() + second.reply() + second.reply()
		if got != ":1\r\n+OK\r\n+QUEUED\r\n*1\r\n:0\r\n" {
			t.Errorf("the replies are %q, want both large commands to succeed", got)
		}
		if s.pool.gate.Stats().Promised != 0 {
			t.Error("a reservation was not given back")
		}
	})
}

package resp

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestAllIsSentBeforeReading sends a pipeline whose replies fill every buffer before the first one is read. The
// commands must run meanwhile, and no reply may be lost.
func TestAllIsSentBeforeReading(t *testing.T) {
	const echoBytes = 500
	n := size.Choose(t, 50_000, 200_000)
	s, _ := startModel(t, 64, func(o *Options) { o.HeldBytesMax = 256 << 20 })
	c := dial(t, s.Addr().String())
	echo := strings.Repeat("e", echoBytes)
	piece := strings.Repeat("INCR n\r\n"+array("ECHO", echo), 1000)
	for range n / 1000 {
		c.send(piece)
	}
	observer := dial(t, s.Addr().String())
	finalCount := fmt.Sprintf("$%d\r\n%d\r\n", len(strconv.Itoa(n)), n)
	wait.For(t, "all is executed", func() bool { return observer.do("GET", "n") == finalCount })
	for i := range n {
		for _, want := range []string{fmt.Sprintf(":%d\r\n", i+1), fmt.Sprintf("$%d\r\n%s\r\n", echoBytes, echo)} {
			if got := c.reply(); got != want {
				t.Fatalf("reply %d is %.100q, want %.100q", i+1, got, want)
			}
		}
	}
}

// TestRepliesWithoutRoom sends more commands than the server keeps replies for, and only then reads. Each command must
// get a reply. The last ones are refused, and the connection stays open.
func TestRepliesWithoutRoom(t *testing.T) {
	const size, n = 10_000, 12_000
	s, m := startModel(t, 8, func(o *Options) { o.HeldBytesMax = 4 << 20 })
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "SET", "k", strings.Repeat("v", size))
	pipe := s.conns.all()[0].pipe
	pipe.mu.Lock()
	pipe.stallTime = 20 * time.Millisecond
	pipe.mu.Unlock()
	c.send(strings.Repeat(array("GET", "k"), n) + array("MULTI") + array("SET", "k", "lost") + array("EXEC"))
	// Wait for all commands, because the server accepts commands again as soon as the client reads.
	wait.For(t, "all commands are executed or refused", func() bool {
		m.mu.Lock()
		// The SET above does not count.
		ops := m.ops - 1
		m.mu.Unlock()
		pipe.mu.Lock()
		defer pipe.mu.Unlock()
		return pipe.replies.refusalSlot != nil && pipe.replies.refusalSlot.refusedCount+ops >= n+3
	})
	valueCount, refusalCount := 0, 0
	for range n + 3 {
		switch reply := c.reply(); {
		case len(reply) > size && refusalCount == 0:
			valueCount++
		case reply == "-"+errUnread+"\r\n":
			refusalCount++
		default:
			t.Fatalf("after %d values and %d refusals the reply is %.100q, want values followed by refusals", valueCount, refusalCount, reply)
		}
	}
	if valueCount == 0 || refusalCount < 3 {
		t.Errorf("got %d values and %d refusals, want some values and at least 3 refusals", valueCount, refusalCount)
	}
	c.expect(fmt.Sprintf(":%d\r\n", size), "STRLEN", "k")
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ops > valueCount+2 {
		t.Errorf("%d operations for %d commands that were executed", m.ops, valueCount+2)
	}
}

// TestAMultiThatWasRefused checks that the commands between a refused MULTI and its EXEC do not run, even if the client
// has read its replies meanwhile.
func TestAMultiThatWasRefused(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	client := dial(t, s.Addr().String())
	client.expect("$-1\r\n", "GET", "k")
	c := idleConn(t, s)
	c.refuseUnread([][]byte{[]byte("MULTI")})
	c.pipe.flush()
	if got := client.reply(); got != "-"+errUnread+"\r\n" {
		t.Errorf("got %q, want errUnread", got)
	}
	client.expect("+QUEUED\r\n", "SET", "k", "v")
	client.expect("-EXECABORT Transaction discarded because of previous errors.\r\n", "EXEC")
	client.expect("$-1\r\n", "GET", "k")
}

// idleConn returns the server's only connection, once its reader has finished the first command. The reply can arrive
// earlier. The test may then use the reader's fields.
func idleConn(t *testing.T, s *Server) *conn {
	t.Helper()
	c := s.conns.all()[0]
	wait.For(t, "the reader has finished its command", func() bool { return c.profile.get().command != nil })
	return c
}

// TestARefusalAfterReplySkip checks that CLIENT REPLY SKIP suppresses only one refusal. Otherwise the client would
// match later replies to the wrong commands.
func TestARefusalAfterReplySkip(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	client := dial(t, s.Addr().String())
	client.expect("$-1\r\n", "GET", "k")
	c := idleConn(t, s)
	c.session.mute = muteNext
	for range 3 {
		c.refuseUnread([][]byte{[]byte("GET"), []byte("k")})
	}
	c.pipe.flush()
	for range 2 {
		if got := client.reply(); got != "-"+errUnread+"\r\n" {
			t.Errorf("got %q, want errUnread", got)
		}
	}
	client.expect("$-1\r\n", "GET", "k")
}

// TestAClientThatNeitherReadsNorSends checks that such a client is disconnected.
func TestAClientThatNeitherReadsNorSends(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, _ := startModel(t, 8, func(o *Options) { o.WriteTimeout = 50 * time.Millisecond })
		c := dial(t, s.Addr().String())
		c.expect("+OK\r\n", "SET", "k", strings.Repeat("v", 1<<20))
		c.send(strings.Repeat(array("GET", "k"), 40))
		wait.For(t, "the connection is gone", func() bool { return s.Stats().Clients == 0 })
	})
}

package resp

import (
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// pubsubScripts run against this server and against Redis. Each line is a command of client a or b. Both clients must
// receive the same bytes from both servers.
var pubsubScripts = []struct{ name, script string }{
	{"subscribed", `
		a subscribe x y x
		a ping
		a ping hello
		a ping x y
		a get k
		a nosuch
		a get
		a publish x m
		a multi
		a exec
		b publish x message
		b publish x
		b publish none m
		b pubsub channels y*
		b pubsub numsub x y z
		b pubsub numpat
		a unsubscribe y
		a unsubscribe none
		a unsubscribe
		a unsubscribe
		a get k
		b publish x message
		b pubsub channels`},
	{"patterns", `
		a psubscribe h?llo
		a subscribe hello
		b publish hello 1
		b publish hallo 2
		b publish heello 3
		b pubsub numpat
		b pubsub channels
		a unsubscribe hello
		a punsubscribe
		a punsubscribe
		a ping`},
	{"shard channels", `
		a ssubscribe x
		a subscribe x
		b spublish x 1
		b publish x 2
		b pubsub shardchannels
		b pubsub shardnumsub x y
		a sunsubscribe x
		a sunsubscribe
		a get k
		a unsubscribe`},
	{"reset", `
		a subscribe x
		a psubscribe y
		a reset
		b publish x 1
		a get k
		a subscribe x
		b publish x 2
		a quit`},
	{"to oneself", `
		a hello 3
		a subscribe x
		a publish x 1
		a get k
		a hello 2
		b publish x 2
		a get k
		a unsubscribe`},
	{"transactions", `
		a subscribe x
		b multi
		b set k v
		b publish x 1
		b spublish x 1
		b publish x 2
		b get k
		b exec
		b multi
		b publish x 3
		b exec
		b multi
		b publish x 4
		b discard
		b watch k
		b set k w
		b multi
		b publish x 5
		b exec
		b multi
		b publish x 6
		b nosuch
		b exec`},
	{"wrong", `
		a subscribe
		a ssubscribe
		a publish x
		a publish x y z
		a pubsub
		a pubsub nosuch
		a pubsub channels x y
		a pubsub shardchannels x y
		a pubsub numpat x
		a pubsub numsub
		a unsubscribe`},
}

// pair holds the two clients of a script.
type pair map[string]*rawClient

func newPair(t *testing.T, addr string, resp3 bool) pair {
	p := pair{"a": dial(t, addr), "b": dial(t, addr)}
	if resp3 {
		p["a"].do("hello", "3")
		p["b"].do("hello", "3")
	}
	return p
}

// receivedSoFar returns what Redis has sent to client c so far. It first pings Redis twice on the connection other.
// Redis has one thread, so it has then answered all earlier commands of c.
func receivedSoFar(c, other *rawClient) string {
	other.do("ping")
	other.do("ping")
	raw, err := c.nc.(*net.TCPConn).SyscallConn()
	if err != nil {
		c.t.Fatal(err)
	}
	buf := make([]byte, 64<<10)
	n := 0
	raw.Read(func(fd uintptr) bool {
		n, _ = syscall.Read(int(fd), buf)
		return true
	})
	return string(buf[:max(n, 0)])
}

func TestPubSubAsRedis(t *testing.T) {
	reference := startRedis(t)
	s, _ := startModel(t, 16, nil)
	for _, script := range pubsubScripts {
		for _, resp3 := range []bool{false, true} {
			redis := newPair(t, reference, resp3)
			ours := newPair(t, s.Addr().String(), resp3)
			other := dial(t, reference)
			for line := range strings.Lines(strings.TrimSpace(script.script)) {
				words := strings.Fields(line)
				if words[1] == "hello" {
					redis[words[0]].do(words[1:]...)
					ours[words[0]].do(words[1:]...)
					continue
				}
				redis[words[0]].send(array(words[1:]...))
				ours[words[0]].send(array(words[1:]...))
				for _, name := range []string{"a", "b"} {
					want := receivedSoFar(redis[name], other)
					got := make([]byte, len(want))
					if n, err := io.ReadFull(ours[name].r, got); string(got) != want {
						t.Fatalf("%s, RESP 3 %v, %q: %s got %q (%v)\n%q", script.name, resp3, words, name, got[:n], err, want)
					}
				}
			}
			for _, name := range []string{"a", "b"} {
				redis[name].nc.Close()
				ours[name].nc.(*net.TCPConn).CloseWrite()
				if rest := ours[name].rest(); rest != "" {
					t.Errorf("%s, RESP 3 %v: %s also got %q", script.name, resp3, name, rest)
				}
			}
			wait.For(t, "Redis notices that the subscriber has gone", func() bool {
				return other.do("pubsub", "numsub", "x") == "*2\r\n$1\r\nx\r\n:0\r\n"
			})
		}
	}
}

// TestMessagesAndReplies checks that CLIENT REPLY does not silence messages, and that the commands before a PUBLISH
// have taken effect when its message arrives.
func TestMessagesAndReplies(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	a, b := dial(t, s.Addr().String()), dial(t, s.Addr().String())
	a.send(array("client", "reply", "off") + array("subscribe", "x") + array("ping"))
	if got := a.reply(); got != "*3\r\n$9\r\nsubscribe\r\n$1\r\nx\r\n:1\r\n" {
		t.Errorf("got %q, want the confirmation of the subscription", got)
	}
	reader := dial(t, s.Addr().String())
	for i := range 200 {
		value := fmt.Sprint(i)
		b.send(array("set", "k", value) + array("publish", "x", value))
		if got, want := a.reply(), "*3\r\n$7\r\nmessage\r\n$1\r\nx\r\n"+bulkOf(value); got != want {
			t.Fatalf("got %q, want %q", got, want)
		}
		reader.expect(bulkOf(value), "get", "k")
		if got := b.reply() + b.reply(); got != "+OK\r\n:1\r\n" {
			t.Fatalf("SET and PUBLISH got %q, want OK and one receiver", got)
		}
	}
}

func bulkOf(s string) string { return fmt.Sprintf("$%d\r\n%s\r\n", len(s), s) }

// TestMessagesOvertakeReplies checks that a RESP 3 client gets messages while it waits for a slow command, but not
// before the confirmation of their subscription.
func TestMessagesOvertakeReplies(t *testing.T) {
	s, m := startModel(t, 16, nil)
	a, b := dial(t, s.Addr().String()), dial(t, s.Addr().String())
	a.do("hello", "3")
	a.do("subscribe", "x")
	hold := make(chan struct{})
	m.mu.Lock()
	m.hold = hold
	m.mu.Unlock()
	release := sync.OnceFunc(func() { close(hold) })
	t.Cleanup(release)
	a.send(array("get", "k"))
	b.expect(":1\r\n", "publish", "x", "1")
	if got := a.reply(); !strings.Contains(got, bulkOf("1")) {
		t.Errorf("the client first got %q, want the message", got)
	}
	a.send(array("subscribe", "y"))
	wait.For(t, "the second subscription begins", func() bool { return b.do("publish", "y", "2") == ":1\r\n" })
	b.expect(":1\r\n", "publish", "x", "3")
	release()
	for i, want := range []string{"_\r\n", "subscribe", bulkOf("2"), bulkOf("3")} {
		if got := a.reply(); !strings.Contains(got, want) {
			t.Errorf("reply %d after the release is %q, want it to contain %q", i, got, want)
		}
	}
}

// TestASlowSubscriber checks that a slow subscriber is disconnected without affecting other clients.
func TestASlowSubscriber(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	slowReader, fastReader, publisher := dial(t, s.Addr().String()), dial(t, s.Addr().String()), dial(t, s.Addr().String())
	slowReader.do("subscribe", "x")
	fastReader.do("subscribe", "x")
	payload := strings.Repeat("x", 1<<20)
	// The messages are larger than the socket buffers.
	const messages = 3 * inboxBytesMax >> 20
	for i := range messages {
		publisher.send(array("publish", "x", payload))
		if got := fastReader.reply(); !strings.HasSuffix(got, payload+"\r\n") {
			t.Fatalf("message %d is %.100q, want the payload", i, got)
		}
		if got := publisher.reply(); got != ":2\r\n" && got != ":1\r\n" {
			t.Fatalf("PUBLISH %d got %q, want 1 or 2 receivers", i, got)
		}
	}
	wait.For(t, "the slow one is disconnected", func() bool { return s.Stats().SlowSubscribers == 1 && s.Stats().Clients == 2 })
	// The last message counts until its writer has returned, which may be after the client has read it.
	wait.For(t, "its bytes no longer count", func() bool { return s.pool.held.Load() <= 1<<20 })
	if got := s.pubsub.Stats().Channels; got != 1 {
		t.Errorf("%d channels have subscribers, want 1", got)
	}
}

func TestSubscriptionLimits(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	c := dial(t, s.Addr().String())
	names := []string{"subscribe"}
	for i := range subscriptionsMax {
		names = append(names, fmt.Sprint(i))
	}
	c.expect("-"+errSubscriptions+"\r\n", append(names, "more")...)
	c.send(array(names...))
	for range subscriptionsMax {
		c.reply()
	}
	c.expect("-"+errSubscriptions+"\r\n", "psubscribe", "more")
	if got := s.pubsub.Stats().Channels; got != subscriptionsMax {
		t.Errorf("%d channels have subscribers, want subscriptionsMax", got)
	}
	c.nc.Close()
	wait.For(t, "the subscriptions end with the connection", func() bool { return s.pubsub.Stats() == pubsub.Stats{} })
	wait.For(t, "its bytes no longer count", func() bool { return s.pool.held.Load() == 0 })
}

// TestInboxSoftLimit checks that an inbox may exceed the soft limit for a short time.
func TestInboxSoftLimit(t *testing.T) {
	in := new(inbox)
	begin := time.Now()
	for _, step := range []struct {
		bytes    int
		elapsed  time.Duration
		wantSlow bool
	}{
		{bytes: inboxBytesSoft + 1, elapsed: 0, wantSlow: false},
		{bytes: inboxBytesSoft + 1, elapsed: inboxSoftTime, wantSlow: false},
		{bytes: inboxBytesSoft, elapsed: inboxSoftTime, wantSlow: false},
		{bytes: inboxBytesSoft + 1, elapsed: inboxSoftTime + 1, wantSlow: false},
		{bytes: inboxBytesSoft + 1, elapsed: 2*inboxSoftTime + 2, wantSlow: true},
		// A single message is always allowed.
		{bytes: inboxBytesMax + 1, elapsed: 0, wantSlow: false},
	} {
		if step.bytes > inboxBytesMax {
			in = new(inbox)
		}
		if got := in.tooSlow(step.bytes, inboxBytesMax, begin.Add(step.elapsed)); got != step.wantSlow {
			t.Errorf("%+v: tooSlow returned %v", step, got)
		}
	}
	in.bytes = 1
	if !in.tooSlow(inboxBytesMax+1, inboxBytesMax, begin) {
		t.Error("an inbox with several messages was allowed to exceed inboxBytesMax")
	}
}

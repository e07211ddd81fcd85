package resp

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/parsertest"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// testDeadline is how long a test waits for progress. It does not limit the length of a test.
const testDeadline = wait.Deadline

// start serves a backend on a free port until the test ends.
func start(t testing.TB, backend Backend, adjust func(*Options)) *Server {
	t.Helper()
	listener := loopback.Listen(t, loopback.AnyPort)
	o := Options{Listener: listener, Backend: backend, Version: "test", RequestTimeout: testDeadline, HandshakeTimeout: testDeadline}
	if adjust != nil {
		adjust(&o)
	}
	s, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- s.Serve() }()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testDeadline)
		defer cancel()
		if err := s.Close(ctx); err != nil {
			t.Errorf("close: %v", err)
		}
		if err := <-served; err != nil {
			t.Errorf("serve: %v", err)
		}
	})
	return s
}

// startModel serves a new model with the given number of shards.
func startModel(t testing.TB, shards int, adjust func(*Options)) (*Server, *model) {
	t.Helper()
	m := newModel(shards, 4)
	t.Cleanup(m.close)
	return start(t, m, func(o *Options) {
		o.PubSub = m.pubsub
		o.Changes = &m.keyWatchers
		if adjust != nil {
			adjust(o)
		}
	}), m
}

// rawClient sends and receives raw bytes.
type rawClient struct {
	t  testing.TB
	nc net.Conn
	r  *bufio.Reader
}

func dial(t testing.TB, addr string) *rawClient {
	t.Helper()
	nc, err := loopback.Dialer(t)(context.Background(), addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nc.Close() })
	nc.SetDeadline(time.Now().Add(testDeadline))
	return &rawClient{t: t, nc: nc, r: bufio.NewReaderSize(nc, 64<<10)}
}

func (c *rawClient) send(s string) {
	c.t.Helper()
	c.nc.SetDeadline(time.Now().Add(testDeadline))
	if _, err := io.WriteString(c.nc, s); err != nil {
		c.t.Fatalf("send: %v", err)
	}
}

// array encodes a command as clients send it.
var array = parsertest.EncodeCommand

// do sends a command and reads its reply.
func (c *rawClient) do(args ...string) string {
	c.t.Helper()
	c.send(array(args...))
	return c.reply()
}

// reply reads the raw bytes of one reply.
func (c *rawClient) reply() string {
	c.t.Helper()
	c.nc.SetDeadline(time.Now().Add(testDeadline))
	s, err := readReply(c.r)
	if err != nil {
		c.t.Fatalf("reply: %v (so far %.100q)", err, s)
	}
	return s
}

// readReply reads the raw bytes of one reply of any kind.
func readReply(r *bufio.Reader) (string, error) {
	var b strings.Builder
	err := copyReply(&b, r)
	return b.String(), err
}

func copyReply(b *strings.Builder, r *bufio.Reader) error {
	line, err := r.ReadString('\n')
	b.WriteString(line)
	if err != nil {
		return err
	}
	n, _ := strconv.Atoi(strings.TrimSpace(line[1:]))
	switch line[0] {
	case '$', '=':
		if n >= 0 {
			_, err = io.CopyN(b, r, int64(n+2))
		}
		return err
	case '%':
		n *= 2
	case '*', '~', '>':
	default:
		return nil
	}
	for i := 0; i < n && err == nil; i++ {
		err = copyReply(b, r)
	}
	return err
}

// expect sends a command and compares its reply.
func (c *rawClient) expect(want string, args ...string) {
	c.t.Helper()
	if got := c.do(args...); got != want {
		c.t.Errorf("%.200q: %.200q, want %.200q", args, got, want)
	}
}

// rest reads to the end of the connection.
func (c *rawClient) rest() string {
	c.t.Helper()
	data, err := io.ReadAll(c.r)
	if err != nil {
		c.t.Fatalf("the connection did not end: %v (so far %.100q)", err, data)
	}
	return string(data)
}

func TestStrings(t *testing.T) {
	s, _ := startModel(t, 64, nil)
	c := dial(t, s.Addr().String())
	c.expect("+PONG\r\n", "PING")
	c.expect("$-1\r\n", "GET", "k")
	c.expect("+OK\r\n", "SET", "k", "v")
	c.expect("$1\r\nv\r\n", "GET", "k")
	c.expect("*3\r\n$1\r\nv\r\n$-1\r\n$1\r\nv\r\n", "MGET", "k", "none", "k")
	c.expect(":1\r\n", "DEL", "k", "none")
	c.expect("+OK\r\n", "SET", "bin\x00\r\n", "a\r\n\x00b")
	c.expect("$5\r\na\r\n\x00b\r\n", "GET", "bin\x00\r\n")
	c.expect("$0\r\n\r\n", "ECHO", "")
	c.expect("+OK\r\n", "SET", "empty", "")
	c.expect("$0\r\n\r\n", "GET", "empty")
	c.expect("*2\r\n$0\r\n\r\n$-1\r\n", "MGET", "empty", "none")
	c.expect("$-1\r\n", "GET", "")
	c.expect("$-1\r\n", "GET", strings.Repeat("k", 65536))
	c.expect("+OK\r\n", "MSET", "a", "1", "b", "2", "c", "3", "d", "4")
	c.expect("*2\r\n$1\r\n1\r\n$1\r\n4\r\n", "MGET", "a", "d")
}

// TestAnOversizedValueIsRefusedAndThePipelineContinues checks that a value that is too large is refused, and that the
// rest of the pipeline still runs.
func TestAnOversizedValueIsRefusedAndThePipelineContinues(t *testing.T) {
	s, _ := startModel(t, 64, nil)
	c := dial(t, s.Addr().String())
	refusal := "-" + errSkipped + "\r\n"
	big := strings.Repeat("x", 65<<20)
	largeValue := big[:40<<20]
	go func() {
		io.WriteString(c.nc, array("INCR", "a")+array("SET", "big", big, "EX", "10")+array("INCR", "a"))
		io.WriteString(c.nc, array("MSET", "{x}a", largeValue, "{x}b", largeValue, "{x}c", "1")+array("INCR", "a"))
		io.WriteString(c.nc, array("MULTI")+array("INCR", "a")+array("APPEND", "big", big)+array("EXEC")+array("INCR", "a"))
	}()
	for i, want := range []string{":1\r\n", refusal, ":2\r\n", refusal, ":3\r\n", "+OK\r\n", "+QUEUED\r\n", refusal, "-EXECABORT Transaction discarded because of previous errors.\r\n", ":4\r\n"} {
		if got := c.reply(); got != want {
			t.Fatalf("reply %d is %.100q, want %q", i, got, want)
		}
	}
	c.expect("$-1\r\n", "GET", "big")
}

// TestWhatMultiRefuses checks that a command that is not allowed in MULTI aborts the transaction, so that EXEC does not
// run the other commands. It also checks that PEXPIRE with a condition is allowed.
func TestWhatMultiRefuses(t *testing.T) {
	s, _ := startModel(t, 64, nil)
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "SET", "k", "1")
	for _, forbiddenCommand := range [][]string{{"SUBSCRIBE", "c"}, {"AUTH", "x"}} {
		c.expect("+OK\r\n", "MULTI")
		c.expect("+QUEUED\r\n", "SET", "k", "2")
		if reply := c.do(forbiddenCommand...); !strings.HasPrefix(reply, "-ERR ") {
			t.Errorf("%v inside MULTI got %q, want an error", forbiddenCommand, reply)
		}
		if reply := c.do("EXEC"); !strings.HasPrefix(reply, "-EXECABORT ") {
			t.Errorf("EXEC after %v got %q, want EXECABORT", forbiddenCommand, reply)
		}
	}
	c.expect("$1\r\n1\r\n", "GET", "k")
	c.expect("+OK\r\n", "MULTI")
	c.expect("+QUEUED\r\n", "PEXPIRE", "k", "100000")
	c.expect("+QUEUED\r\n", "PEXPIRE", "k", "200000", "NX")
	c.expect("+QUEUED\r\n", "PEXPIRE", "k", "300000", "GT")
	c.expect("*3\r\n:1\r\n:0\r\n:1\r\n", "EXEC")
}

// TestOrderWithinShard pipelines commands on one key. Each must see the earlier ones, in whatever order the backend
// responds.
func TestOrderWithinShard(t *testing.T) {
	s, m := startModel(t, 16, nil)
	c := dial(t, s.Addr().String())
	const rounds = 3000
	var in, want bytes.Buffer
	for i := range rounds {
		in.WriteString(array("INCR", "n") + array("GET", "n") + array("SET", "other"+strconv.Itoa(i%50), "x"))
		n := strconv.Itoa(i + 1)
		fmt.Fprintf(&want, ":%s\r\n$%d\r\n%s\r\n+OK\r\n", n, len(n), n)
	}
	go c.nc.Write(in.Bytes())
	got := make([]byte, want.Len())
	if _, err := io.ReadFull(c.r, got); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want.Bytes()) {
		t.Fatal("replies are out of order")
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	t.Logf("%d commands in %d requests", 3*rounds, m.requests)
}

// TestMerging checks that a pipeline on one shard needs few requests.
func TestMerging(t *testing.T) {
	s, m := startModel(t, 1, nil)
	c := dial(t, s.Addr().String())
	const n = 10_000
	go c.nc.Write([]byte(strings.Repeat(array("INCR", "n"), n)))
	for i := range n {
		if got, want := c.reply(), fmt.Sprintf(":%d\r\n", i+1); got != want {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ops != n || m.requests > n/4 {
		t.Fatalf("got %d operations in %d requests, want one per command and at least four per request", m.ops, m.requests)
	}
}

// lateClock is the clock of a cluster that is behind this machine's clock by the given duration.
type lateClock time.Duration

func (c lateClock) At(now time.Time) int64 { return now.Add(-time.Duration(c)).UnixMilli() }

// TestTimeComesFromTheCluster checks that TTL, PTTL and TIME use the cluster's time, by which keys expire. The node's
// own clock is 90 seconds ahead of it.
func TestTimeComesFromTheCluster(t *testing.T) {
	const skew = 90 * time.Second
	s, m := startModel(t, 8, func(o *Options) {
		o.ClusterClock = lateClock(skew)
	})
	clusterTime := func() int64 { return time.Now().Add(-skew).UnixMilli() }
	m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
		return &flotillav1.Response{Results: []*flotillav1.Result{{ExpireAtMs: clusterTime() + 60_000}}}, nil
	}
	c := dial(t, s.Addr().String())
	number := func(reply string) int64 {
		t.Helper()
		n, err := strconv.ParseInt(strings.Trim(reply, ":\r\n"), 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	if leftMs := number(c.do("PTTL", "k")); leftMs < 50_000 || leftMs > 60_000 {
		t.Errorf("PTTL is %d ms, want nearly a minute", leftMs)
	}
	if leftSeconds := number(c.do("TTL", "k")); leftSeconds < 50 || leftSeconds > 60 {
		t.Errorf("TTL is %d s, want nearly a minute", leftSeconds)
	}
	seconds := strings.Split(c.do("TIME"), "\r\n")[2]
	if skewSeconds := number(seconds) - clusterTime()/1000; skewSeconds < -1 || skewSeconds > 1 {
		t.Errorf("TIME is %d s off", skewSeconds)
	}
}

// TestSetWithAComparison covers the options of SET that make it run at the leader.
func TestSetWithAComparison(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "SET", "k", "a", "IFNE", "a")
	c.expect("$-1\r\n", "SET", "k", "b", "IFEQ", "x")
	c.do("MULTI")
	c.do("GET", "k")
	c.do("SET", "k", "b", "IFEQ", "a")
	c.do("GET", "k")
	c.expect("*3\r\n$1\r\na\r\n+OK\r\n$1\r\nb\r\n", "EXEC")
	c.expect(":1\r\n", "MSETEX", "2", "k", "c", "other", "d", "EX", "100")
}

// TestTheLargestExpiryTime checks that EXPIRETIME does not overflow when it rounds the largest possible time to seconds.
func TestTheLargestExpiryTime(t *testing.T) {
	s, _ := startModel(t, 1, nil)
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "SET", "k", "v", "PXAT", "9223372036854775807")
	c.expect(":9223372036854776\r\n", "EXPIRETIME", "k")
}

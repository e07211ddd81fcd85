package resp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/parser"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/parsertest"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestProtocolErrors sends malformed input. The server must reply with an error, close the connection, and keep serving
// other clients.
func TestProtocolErrors(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	for _, in := range parsertest.Inputs {
		if in.Err == "" {
			continue
		}
		t.Run(in.Name, func(t *testing.T) {
			c := dial(t, s.Addr().String())
			go io.WriteString(c.nc, in.Input+strings.Repeat("more\r\n", 1000))
			got := c.rest()
			want := "-ERR Protocol error: " + in.Err + "\r\n"
			if !strings.HasSuffix(got, want) {
				t.Errorf("got %.300q, want it to end with %q", got, want)
			}
		})
	}
	dial(t, s.Addr().String()).expect("+PONG\r\n", "PING")
	if n := s.Stats().ProtocolErrors; n == 0 {
		t.Error("no protocol error was counted")
	}
}

// TestErrorAfterCommands checks that the commands before a protocol error are
// executed and answered first.
func TestErrorAfterCommands(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	c := dial(t, s.Addr().String())
	c.send(array("SET", "k", "v") + array("GET", "k") + "*1\r\n$-2\r\n" + array("SET", "k", "w"))
	if got, want := c.rest(), "+OK\r\n$1\r\nv\r\n-ERR Protocol error: invalid bulk length\r\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	dial(t, s.Addr().String()).expect("$1\r\nv\r\n", "GET", "k")
}

func TestHTTPIsClosed(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	for _, in := range []string{
		"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 20\r\n\r\nSET k evil\r\n",
		"GET / HTTP/1.1\r\nHost: x\r\n\r\nSET k evil\r\n",
		array("post", "x"),
		array("HOST:", "x"),
	} {
		c := dial(t, s.Addr().String())
		c.send(in)
		if got, _ := io.ReadAll(c.r); strings.Contains(string(got), "OK") {
			t.Errorf("%q was answered %q", in, got)
		}
	}
	dial(t, s.Addr().String()).expect("$-1\r\n", "GET", "k")
}

// TestByteByByte delivers commands in single bytes.
func TestByteByByte(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	c := dial(t, s.Addr().String())
	in := array("SET", "k", "v\r\n\x00") + "GET k\r\n" + array("MGET", "k", "none") + array("INCR", "n")
	for i := range len(in) {
		c.send(in[i : i+1])
	}
	for _, want := range []string{"+OK\r\n", "$4\r\nv\r\n\x00\r\n", "*2\r\n$4\r\nv\r\n\x00\r\n$-1\r\n", ":1\r\n"} {
		if got := c.reply(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// TestHundredThousandPipelined sends a long pipeline without waiting for replies.
func TestHundredThousandPipelined(t *testing.T) {
	s, _ := startModel(t, 256, nil)
	c := dial(t, s.Addr().String())
	const n = 100_000
	go func() {
		for i := 0; i < n; i += 1000 {
			var b strings.Builder
			for k := i; k < i+1000; k++ {
				b.WriteString(array("SET", fmt.Sprint("key:", k%5000), fmt.Sprint(k)))
			}
			io.WriteString(c.nc, b.String())
		}
		io.WriteString(c.nc, array("PING"))
	}()
	for i := range n {
		if got := c.reply(); got != "+OK\r\n" {
			t.Fatalf("reply %d is %q, want OK", i, got)
		}
	}
	if got := c.reply(); got != "+PONG\r\n" {
		t.Fatalf("PING got %q, want PONG", got)
	}
	c.expect("$5\r\n99999\r\n", "GET", "key:4999")
}

// TestWritingAllBeforeReading writes a whole pipeline before it reads, as some clients do. In a second round, other
// connections hold all memory, and the client reads while it writes. The connection then runs few commands at a time,
// and must lose none.
func TestWritingAllBeforeReading(t *testing.T) {
	const size, n = 1000, 50_000
	for _, othersBytes := range []int64{0, heldBytesMax} {
		s, _ := startModel(t, 64, nil)
		s.pool.held.Add(othersBytes)
		c := dial(t, s.Addr().String())
		c.expect("+OK\r\n", "SET", "k", strings.Repeat("v", size))
		pipeline := strings.Repeat(array("GET", "k"), n)
		if othersBytes > 0 {
			go io.WriteString(c.nc, pipeline)
		} else if _, err := io.WriteString(c.nc, pipeline); err != nil {
			t.Fatal(err)
		}
		for range n {
			if got := c.reply(); len(got) < size {
				t.Fatalf("GET got %q, want the value", got)
			}
		}
		c.nc.Close()
		wait.For(t, "all memory is released", func() bool { return s.pool.held.Load() == othersBytes })
	}
}

// TestSlowReader writes a pipeline and does not read the replies. The server must stop reading, hold a bounded amount
// of memory, and continue when the client reads.
func TestSlowReader(t *testing.T) {
	const memoryBytes = 32 << 20
	s, _ := startModel(t, 64, func(o *Options) { o.HeldBytesMax = memoryBytes })
	c := dial(t, s.Addr().String())
	// The replies add up to 100 MiB.
	const size, n = 256 << 10, 400
	c.expect("+OK\r\n", "SET", "big", strings.Repeat("v", size))
	heapBefore := heapBytes()
	sent := make(chan error, 1)
	go func() {
		_, err := io.WriteString(c.nc, strings.Repeat(array("GET", "big"), n))
		sent <- err
	}()
	var pipe *pipe
	for _, conn := range s.conns.all() {
		pipe = conn.pipe
	}
	wait.For(t, "replies are held", func() bool {
		pipe.mu.Lock()
		defer pipe.mu.Unlock()
		return pipe.replies.held > 1<<20
	})
	stableRounds := 0
	for lastHeld := 0; stableRounds < 50; stableRounds++ {
		time.Sleep(2 * time.Millisecond)
		pipe.mu.Lock()
		held := pipe.replies.held
		pipe.mu.Unlock()
		if held != lastHeld {
			lastHeld = held
			stableRounds = 0
		}
		if held > memoryBytes {
			t.Fatalf("the connection holds %d bytes, want at most memoryBytes", held)
		}
	}
	if growth := heapBytes() - heapBefore; growth > 2*memoryBytes {
		t.Errorf("the heap has grown by %d MiB", growth>>20)
	}
	want := fmt.Sprintf("$%d\r\n%s\r\n", size, strings.Repeat("v", size))
	for i := range n {
		if got := c.reply(); got != want {
			t.Fatalf("reply %d has %d bytes, and is not the stored value", i, len(got))
		}
	}
	if err := <-sent; err != nil {
		t.Fatal(err)
	}
}

func heapBytes() int {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// TestManyKeys sends commands with more keys than a connection may have operations in progress.
func TestManyKeys(t *testing.T) {
	s, _ := startModel(t, 256, nil)
	c := dial(t, s.Addr().String())
	keys := []string{"EXISTS"}
	for i := range 3 * pipeline.OpsMax {
		keys = append(keys, fmt.Sprint("k", i%1000))
	}
	for i := range 1000 {
		c.send(array("SET", fmt.Sprint("k", i), fmt.Sprint(i)))
	}
	for range 1000 {
		c.reply()
	}
	c.expect(fmt.Sprintf(":%d\r\n", 3*pipeline.OpsMax), keys...)
	keys[0] = "MGET"
	var want strings.Builder
	fmt.Fprintf(&want, "*%d\r\n", 3*pipeline.OpsMax)
	for i := range 3 * pipeline.OpsMax {
		v := fmt.Sprint(i % 1000)
		fmt.Fprintf(&want, "$%d\r\n%s\r\n", len(v), v)
	}
	if got := c.do(keys...); got != want.String() {
		t.Error("MGET's values are not those of its keys")
	}
	keys[0] = "DEL"
	c.expect(":1000\r\n", keys...)
	c.expect(":0\r\n", "DBSIZE")
}

// TestReplyTooLarge repeats one key in an MGET until the reply would exceed the limit.
func TestReplyTooLarge(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "SET", "big", strings.Repeat("v", limits.ValueBytesMax))
	args := []string{"MGET"}
	for range replyBytesMax/limits.ValueBytesMax + 1 {
		args = append(args, "big")
	}
	if got := c.do(args...); !strings.HasPrefix(got, "-UNSUPPORTED the reply would be larger") {
		t.Errorf("MGET got %.100q, want an error that the reply is too large", got)
	}
	c.expect("+PONG\r\n", "PING")
	// The same reads are allowed as separate commands.
	go io.WriteString(c.nc, strings.Repeat(array("GET", "big"), 24))
	for i := range 24 {
		if got := c.reply(); len(got) != limits.ValueBytesMax+12 {
			t.Fatalf("reply %d is %.100q, want the whole value", i, got)
		}
	}
}

// TestBackendErrors checks how failures of the cluster become error replies.
func TestBackendErrors(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 8, func(o *Options) { o.RequestTimeout = time.Millisecond })
		c := dial(t, s.Addr().String())
		for _, failure := range []struct {
			resp *flotillav1.Response
			err  error
			want string
		}{
			{resp: &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM, Message: "group 3: 1 of 3 replicas"}, want: "-NOTAPPLIED group 3: 1 of 3 replicas\r\n"},
			{resp: &flotillav1.Response{Code: flotillav1.Code_BUSY}, want: "-NOTAPPLIED busy\r\n"},
			{resp: &flotillav1.Response{Code: flotillav1.Code_UNKNOWN, Message: "no answer"}, want: "-UNKNOWN outcome unknown: no answer; check the data before you repeat the command\r\n"},
			{resp: &flotillav1.Response{Code: flotillav1.Code_INTERNAL, Message: "a\r\n+OK"}, want: "-INTERNAL internal error: a  +OK\r\n"},
			{resp: &flotillav1.Response{}, want: "-INTERNAL internal error: the answer does not fit the request\r\n"},
			{err: context.DeadlineExceeded, want: "-UNKNOWN outcome unknown: context deadline exceeded; check the data before you repeat the command\r\n"},
			{err: unknownError{}, want: "-UNKNOWN outcome unknown: no answer; check the data before you repeat the command\r\n"},
			{err: codedError{flotillav1.Code_INTERNAL}, want: "-INTERNAL internal error: coded\r\n"},
			{err: codedError{flotillav1.Code_UNAVAILABLE}, want: "-NOTAPPLIED coded\r\n"},
			{resp: &flotillav1.Response{Code: flotillav1.Code_INVALID, NoSpace: true, Message: "n1 is full"}, want: "-OOM n1 is full\r\n"},
			{err: fmt.Errorf("wrapped: %w", fullError{codedError{flotillav1.Code_INVALID}}), want: "-OOM wrapped: coded\r\n"},
			{err: fmt.Errorf("wrapped: %w", codedError{flotillav1.Code_BUSY}), want: "-NOTAPPLIED wrapped: coded\r\n"},
		} {
			m.mu.Lock()
			m.fail = func(*flotillav1.Request) (*flotillav1.Response, error) { return failure.resp, failure.err }
			m.mu.Unlock()
			c.expect(failure.want, "GET", "k")
			c.expect(failure.want, "SET", "k", "v")
			c.expect(failure.want, "MGET", "a", "b", "c")
			c.expect(failure.want, "DBSIZE")
			c.expect("+OK\r\n", "MULTI")
			c.expect("+QUEUED\r\n", "GET", "k")
			c.expect(failure.want, "EXEC")
		}
	})
}

type codedError struct{ code flotillav1.Code }

// fullError is an error that reports full disks.
type fullError struct{ codedError }

// unknownError is like the client's error for an unknown outcome.
type unknownError struct{}

func (unknownError) Error() string         { return "outcome unknown: no answer" }
func (unknownError) Code() flotillav1.Code { return flotillav1.Code_UNKNOWN }
func (unknownError) Unwrap() error         { return errors.New("no answer") }

func (fullError) NoSpace() bool { return true }

func (e codedError) Error() string         { return "coded" }
func (e codedError) Code() flotillav1.Code { return e.code }

// TestOneBadCommandOfMany lets the backend refuse requests because of one command. The commands merged with it must
// succeed.
func TestOneBadCommandOfMany(t *testing.T) {
	s, m := startModel(t, 1, nil)
	m.fail = func(req *flotillav1.Request) (*flotillav1.Response, error) {
		for _, key := range requestKeys(req) {
			if string(key) == "bad" {
				return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: "bad key"}, nil
			}
		}
		return nil, nil
	}
	c := dial(t, s.Addr().String())
	const n = 200
	var in strings.Builder
	for i := range n {
		in.WriteString(array("INCR", "n"))
		if i%10 == 5 {
			in.WriteString(array("INCR", "bad"))
		}
	}
	c.send(in.String())
	for i := range n {
		if got, want := c.reply(), fmt.Sprintf(":%d\r\n", i+1); got != want {
			t.Fatalf("got %q, want %q", got, want)
		}
		if i%10 == 5 {
			if got := c.reply(); got != "-UNSUPPORTED bad key\r\n" {
				t.Fatalf("the invalid command got %q, want its own error", got)
			}
		}
	}
}

func TestNoShardsYet(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 8, func(o *Options) { o.RequestTimeout = 50 * time.Millisecond })
		m.noMap.Store(true)
		c := dial(t, s.Addr().String())
		c.expect("-NOTAPPLIED the cluster has no shards yet; flotilla status says why\r\n", "GET", "k")
		c.expect("-NOTAPPLIED the cluster has no shards yet; flotilla status says why\r\n", "MGET", "k", "l")
		c.expect("-NOTAPPLIED the cluster has no shards yet; flotilla status says why\r\n", "DBSIZE")
		c.expect("-NOTAPPLIED the cluster has no shards yet; flotilla status says why\r\n", "SCAN", "0")
		c.expect("-NOTAPPLIED the cluster has no shards yet; flotilla status says why\r\n", "WATCH", "k")
		c.expect("-NOTAPPLIED the cluster has no shards yet; flotilla status says why\r\n", "FLUSHALL")
		c.expect("+PONG\r\n", "PING")
	})
}

// TestShardsThatAreSoonKnown checks that commands wait instead of failing while a new node has no shard map.
func TestShardsThatAreSoonKnown(t *testing.T) {
	s, m := startModel(t, 8, nil)
	m.noMap.Store(true)
	c := dial(t, s.Addr().String())
	c.send(array("SET", "k", "v"))
	wait.For(t, "the command is being executed", func() bool { return m.mapCalls.Load() > 1 })
	m.noMap.Store(false)
	if got := c.reply(); got != "+OK\r\n" {
		t.Errorf("SET got %q, want OK", got)
	}
}

func TestPassword(t *testing.T) {
	s, _ := startModel(t, 8, func(o *Options) { o.Password = "secret" })
	addr := s.Addr().String()
	c := dial(t, addr)
	c.expect("-NOAUTH Authentication required.\r\n", "GET", "k")
	c.expect("-NOAUTH Authentication required.\r\n", "PING")
	c.expect("-ERR unknown command 'foo', with args beginning with: \r\n", "foo")
	c.expect("-WRONGPASS invalid username-password pair or user is disabled.\r\n", "AUTH", "wrong")
	c.expect("-WRONGPASS invalid username-password pair or user is disabled.\r\n", "AUTH", "")
	c.expect("-WRONGPASS invalid username-password pair or user is disabled.\r\n", "AUTH", "root", "secret")
	if got := c.do("HELLO", "3"); !strings.HasPrefix(got, "-NOAUTH HELLO must be called") {
		t.Errorf("HELLO without a password got %q, want NOAUTH", got)
	}
	c.expect("+OK\r\n", "AUTH", "default", "secret")
	c.expect("$-1\r\n", "GET", "k")
	c.expect("+OK\r\n", "SET", "k", strings.Repeat("v", 20<<10))
	c.expect("+RESET\r\n", "RESET")
	c.expect("-NOAUTH Authentication required.\r\n", "GET", "k")
	if got := c.do("HELLO", "3", "AUTH", "default", "secret"); !strings.HasPrefix(got, "%7\r\n") {
		t.Errorf("HELLO with the password got %q, want a map", got)
	}
	c.expect("_\r\n", "GET", "none")

	oversizedClient := dial(t, addr)
	oversizedClient.send("*2\r\n$4\r\nAUTH\r\n$20000\r\n")
	if got := oversizedClient.rest(); got != "-ERR Protocol error: unauthenticated bulk length\r\n" {
		t.Errorf("a long argument before AUTH got %q, want a protocol error", got)
	}
}

// TestPasswordAsTyped covers a password file with extra characters, such as a byte order mark. Clients may send the
// password with or without them.
func TestPasswordAsTyped(t *testing.T) {
	s, _ := startModel(t, 8, func(o *Options) { o.Password, o.PasswordTyped = "\ufeffsecret ", "secret" })
	for password, want := range map[string]string{
		"secret": "+OK\r\n", "\ufeffsecret ": "+OK\r\n", "secret ": "-" + errWrongPass + "\r\n", "": "-" + errWrongPass + "\r\n",
	} {
		dial(t, s.Addr().String()).expect(want, "AUTH", password)
	}
}

func TestMaxClients(t *testing.T) {
	s, _ := startModel(t, 8, func(o *Options) { o.MaxClients = 2 })
	addr := s.Addr().String()
	first, second := dial(t, addr), dial(t, addr)
	first.expect("+PONG\r\n", "PING")
	second.expect("+PONG\r\n", "PING")
	third := dial(t, addr)
	if got := third.rest(); got != "-ERR max number of clients reached\r\n" {
		t.Errorf("the third client got %q, want a refusal", got)
	}
	first.expect("+OK\r\n", "QUIT")
	if got := first.rest(); got != "" {
		t.Errorf("the client got %q after QUIT, want nothing", got)
	}
	first.nc.Close()
	wait.For(t, "the first client has left", func() bool { return s.Stats().Clients == 1 })
	dial(t, addr).expect("+PONG\r\n", "PING")
}

func TestIdleTimeout(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 8, func(o *Options) { o.IdleTimeout = 50 * time.Millisecond })
		c := dial(t, s.Addr().String())
		if got := c.rest(); got != "" {
			t.Errorf("an idle client got %q, want nothing before the connection closes", got)
		}
		// A connection that waits for a reply is not idle.
		hold := make(chan struct{})
		m.mu.Lock()
		m.hold = hold
		m.mu.Unlock()
		c = dial(t, s.Addr().String())
		c.send(array("GET", "k"))
		time.AfterFunc(200*time.Millisecond, func() { close(hold) })
		if got := c.rest(); got != "$-1\r\n" {
			t.Errorf("a waiting client got %q, want its reply before the connection closes", got)
		}
	})
}

func TestClientReply(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	c := dial(t, s.Addr().String())
	c.send("CLIENT REPLY OFF\r\nPING\r\nSET k 1\r\nCLIENT REPLY SKIP\r\nPING\r\nCLIENT REPLY ON\r\n" +
		"CLIENT REPLY SKIP\r\nPING\r\nGET k\r\nCLIENT REPLY SKIP\r\nCLIENT REPLY SKIP\r\nPING\r\nECHO end\r\nQUIT\r\n")
	if got, want := c.rest(), "+OK\r\n$1\r\n1\r\n$3\r\nend\r\n+OK\r\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestHalfClose sends commands and closes its sending direction. All commands must be answered.
func TestHalfClose(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	c := dial(t, s.Addr().String())
	c.send(strings.Repeat("INCR n\r\n", 1000))
	c.nc.(*net.TCPConn).CloseWrite()
	if got := strings.Count(c.rest(), "\r\n"); got != 1000 {
		t.Errorf("got %d replies, want 1000", got)
	}
}

// TestCloseAnswers closes the server with commands in flight. They must be answered, new connections must be refused,
// and no goroutine may be left.
func TestCloseAnswers(t *testing.T) {
	goroutines := runtime.NumGoroutine()
	m := newModel(8, 2)
	s := start(t, m, nil)
	hold := make(chan struct{})
	m.hold = hold
	c := dial(t, s.Addr().String())
	c.send(array("SET", "k", "v") + array("GET", "k"))
	wait.For(t, "the request is under way", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.requests > 0
	})
	closed := make(chan error, 1)
	go func() { closed <- s.Close(context.Background()) }()
	wait.For(t, "closing has begun", s.closing.Load)
	close(hold)
	if got, want := c.rest(), "+OK\r\n$1\r\nv\r\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if err := <-closed; err != nil {
		t.Error(err)
	}
	if _, err := net.Dial("tcp", s.Addr().String()); err == nil {
		t.Error("the server still accepts connections after Close")
	}
	m.close()
	wait.For(t, "all goroutines have ended", func() bool { return runtime.NumGoroutine() <= goroutines+1 })
}

// TestCloseEndsBetweenPipelines closes the server while clients send one pipeline after another, each in several
// pieces. Libraries resend a whole pipeline if a reply is missing, so either all commands of a pipeline must run or
// none.
func TestCloseEndsBetweenPipelines(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		const clients, pieces, length = 8, 5, 100
		m := newModel(8, 2)
		t.Cleanup(m.close)
		s := start(t, m, nil)
		var answeredCount atomic.Int64
		var senders sync.WaitGroup
		for range clients {
			c := dial(t, s.Addr().String())
			c.expect("+PONG\r\n", "PING")
			senders.Go(func() {
				for {
					for range pieces {
						io.WriteString(c.nc, strings.Repeat(array("INCR", "n"), length/pieces))
						time.Sleep(2 * time.Millisecond)
					}
					for i := range length {
						if _, err := readReply(c.r); err != nil {
							if i > 0 {
								t.Errorf("the connection ended after %d of %d replies: %v", i, length, err)
							}
							return
						}
					}
					answeredCount.Add(length)
				}
			})
		}
		wait.For(t, "pipelines are under way", func() bool { return answeredCount.Load() > clients*length })
		if err := s.Close(context.Background()); err != nil {
			t.Error(err)
		}
		senders.Wait()
		want := fmt.Sprintf(":%d\r\n", answeredCount.Load())
		dial(t, start(t, m, nil).Addr().String()).expect(want, "INCRBY", "n", "0")
	})
}

// TestCloseAnswersAClientThatNeverPauses checks that the server eventually stops reading, and that the client gets the
// reply to each command that has run.
func TestCloseAnswersAClientThatNeverPauses(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		m := newModel(8, 2)
		t.Cleanup(m.close)
		s := start(t, m, nil)
		s.finishTime = 50 * time.Millisecond
		c := dial(t, s.Addr().String())
		c.expect(":1\r\n", "INCR", "n")
		var senders sync.WaitGroup
		defer senders.Wait()
		defer c.nc.Close()
		senders.Go(func() {
			for err := error(nil); err == nil; {
				_, err = io.WriteString(c.nc, strings.Repeat(array("INCR", "n"), 100))
				// This pause is far shorter than quietTime.
				time.Sleep(time.Millisecond)
			}
		})
		closed := make(chan error, 1)
		go func() { closed <- s.Close(context.Background()) }()
		want := fmt.Sprintf(":%d\r\n", 1+strings.Count(c.rest(), "\n"))
		if err := <-closed; err != nil {
			t.Error(err)
		}
		dial(t, start(t, m, nil).Addr().String()).expect(want, "INCRBY", "n", "0")
	})
}

// TestCloseAwaitsUnfinishedCommands closes the server while a client has sent half a command, and then pauses for
// several times quietTime.
func TestCloseAwaitsUnfinishedCommands(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		m := newModel(8, 2)
		t.Cleanup(m.close)
		s := start(t, m, nil)
		s.quietTime = time.Millisecond
		s.finishTime = testDeadline
		c := dial(t, s.Addr().String())
		c.send(array("INCR", "n") + "*2\r\n$4\r\nIN")
		if got := c.reply(); got != ":1\r\n" {
			t.Fatalf("the first INCR got %q, want 1", got)
		}
		closed := make(chan error, 1)
		go func() { closed <- s.Close(context.Background()) }()
		wait.For(t, "closing has begun", s.closing.Load)
		time.Sleep(50 * time.Millisecond)
		c.send("CR\r\n$1\r\nn\r\n")
		if got := c.rest(); got != ":2\r\n" {
			t.Errorf("the second INCR got %q, want 2", got)
		}
		if err := <-closed; err != nil {
			t.Error(err)
		}
	})
}

// TestCloseGivesUp closes a server whose backend does not respond in time.
func TestCloseGivesUp(t *testing.T) {
	m := newModel(8, 4)
	s := start(t, m, nil)
	hold := make(chan struct{})
	m.hold = hold
	c, d := dial(t, s.Addr().String()), dial(t, s.Addr().String())
	c.send(array("SET", "k", "v"))
	d.send(array("SET", "k", "v") + array("SCAN", "0"))
	wait.For(t, "the requests are under way", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.requests == 2
	})
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	if err := s.Close(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Close returned %v, want DeadlineExceeded", err)
	}
	close(hold)
	m.close()
}

// TestVanishedClient disconnects while replies are pending. The client's commands must still run.
func TestVanishedClient(t *testing.T) {
	s, m := startModel(t, 8, nil)
	hold := make(chan struct{})
	m.mu.Lock()
	m.hold = hold
	m.mu.Unlock()
	c := dial(t, s.Addr().String())
	c.send(strings.Repeat(array("INCR", "n"), 500))
	wait.For(t, "all is received", func() bool { return s.Stats().Commands == 500 })
	c.nc.Close()
	close(hold)
	wait.For(t, "the connection is gone", func() bool { return s.Stats().Clients == 0 })
	dial(t, s.Addr().String()).expect("$3\r\n500\r\n", "GET", "n")
}

func TestAFlushHasNoEffectOnlyIfAllShardsRefuseIt(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 8, func(o *Options) { o.RequestTimeout = time.Millisecond })
		var lastCode atomic.Value
		m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
			if q.Shard == 7 {
				return &flotillav1.Response{Code: lastCode.Load().(flotillav1.Code)}, nil
			}
			return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: protocol.ReadOnlyPrefix}, nil
		}
		c := dial(t, s.Addr().String())
		lastCode.Store(flotillav1.Code_UNKNOWN)
		c.expectPrefix("-UNKNOWN", "FLUSHDB")
		lastCode.Store(flotillav1.Code_NO_QUORUM)
		if got := c.do("FLUSHDB"); !strings.HasPrefix(got, "-READONLY") && !strings.HasPrefix(got, "-NOTAPPLIED") {
			t.Errorf("got %q, want one of the refusals", got)
		}
	})
}

// TestAFailureInPart checks that a command does not report "no effect" if some of its keys were written.
func TestAFailureInPart(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 8, func(o *Options) { o.RequestTimeout = time.Millisecond })
		m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
			clearsShard7 := len(q.Ops) > 0 && q.Ops[0].GetClear() != nil && q.Shard == 7
			if len(q.Ops) > 0 && (clearsShard7 || slices.ContainsFunc(requestKeys(q), func(k []byte) bool { return string(k) == "{down}" })) {
				return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}, nil
			}
			return nil, nil
		}
		c := dial(t, s.Addr().String())
		const partialError = "-UNKNOWN outcome unknown: it failed for some of its keys: the group has no quorum; check the data before you repeat the command\r\n"
		c.expect(partialError, "FLUSHALL")
		c.expect("-NOTAPPLIED the group has no quorum\r\n", "DEL", "{down}")
		c.expect("-NOTAPPLIED the group has no quorum\r\n", "MGET", "{up}", "{down}")
		c.expect("+OK\r\n", "SET", "{up}", "v")
		c.expect("-NOTAPPLIED the group has no quorum\r\n", "DEL", "{down}", "{up}")
		c.expect("$1\r\nv\r\n", "GET", "{up}")
	})
}

// TestTooManyArguments checks that a command with too many arguments is refused, and that the connection continues with
// the next one.
func TestTooManyArguments(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	c := dial(t, s.Addr().String())
	go io.WriteString(c.nc, array("INCR", "n")+fmt.Sprintf("*%d\r\n$3\r\nDEL\r\n", parser.ArgsMax+1)+strings.Repeat("$1\r\nn\r\n", parser.ArgsMax)+array("INCR", "n"))
	for _, want := range []string{":1\r\n", "-" + errSkipped + "\r\n", ":2\r\n"} {
		if got := c.reply(); got != want {
			t.Errorf("got %.200q, want %q", got, want)
		}
	}
}

// TestCloseRunsAllOfAPipelineThatHasArrived checks that a closing server runs a pipeline that it has received
// completely, even if finishTime ends while the server waits to see whether the client sends more.
func TestCloseRunsAllOfAPipelineThatHasArrived(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		const n = 20_000
		m := newModel(8, 2)
		t.Cleanup(m.close)
		s := start(t, m, nil)
		s.quietTime = time.Second
		s.finishTime = 1900 * time.Millisecond
		c := dial(t, s.Addr().String())
		c.expect("+PONG\r\n", "PING")
		closed := make(chan error, 1)
		go func() { closed <- s.Close(context.Background()) }()
		wait.For(t, "closing has begun", s.closing.Load)
		c.send(strings.Repeat(array("INCR", "n"), n))
		replies := strings.Count(c.rest(), "\n")
		if replies != n {
			t.Errorf("got %d of %d replies", replies, n)
		}
		c.nc.Close()
		if err := <-closed; err != nil {
			t.Error(err)
		}
	})
}

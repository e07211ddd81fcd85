package resp

import (
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// sendLines sends inline commands, which "; " separates, in one write.
func (c *rawClient) sendLines(commands string) {
	c.send(strings.ReplaceAll(commands, "; ", "\n") + "\n")
}

// expectRequests checks the number of requests since the last call.
func (m *model) expectRequests(t *testing.T, want int) {
	t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.requests != want {
		t.Errorf("there were %d requests, want %d", m.requests, want)
	}
	m.requests = 0
}

// onOneShard runs a test in virtual time, with a client of a model that has one shard.
func onOneShard(t *testing.T, test func(*testing.T, *Server, *model, *rawClient)) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 1, nil)
		test(t, s, m, dial(t, s.Addr().String()))
		if n := s.pool.logged.Load(); n != 0 {
			t.Errorf("%d bytes are still reserved for replies", n)
		}
	})
}

func TestCombinedCommandsKeepTheirTimes(t *testing.T) {
	onOneShard(t, func(t *testing.T, _ *Server, m *model, c *rawClient) {
		c.sendLines("HSET h f 1; EXPIRE h 60; TTL h; PEXPIRE h 70000 GT; PTTL h; SETEX k 5 v; PTTL k; PERSIST k; TTL k")
		c.expectReplies(":1\r", ":1\r", ":60\r", ":1\r", ":70000\r", "+OK", ":5000\r", ":1\r", ":-1\r")
		m.expectRequests(t, 1)
	})
}

func TestCombinedReadsCountAsHitsAndMisses(t *testing.T) {
	for _, first := range []string{"INCR n", "HSET h f 1"} {
		onOneShard(t, func(t *testing.T, s *Server, m *model, c *rawClient) {
			c.sendLines(first + "; SET k v; GET k; GET no; MGET k no no; EXISTS k no no; TTL k; TTL no; DEL k")
			c.expectReplies(":1", "+OK", "$1", "$-1", "*3", ":1", ":-1", ":-2", ":1")
			m.expectRequests(t, 1)
			if hits, misses := s.stats.hits.Load(), s.stats.misses.Load(); hits != 4 || misses != 6 {
				t.Errorf("after %s there are %d hits and %d misses, want 4 and 6", first, hits, misses)
			}
		})
	}
}

func TestACombinedReadHasNoUnknownOutcome(t *testing.T) {
	onOneShard(t, func(t *testing.T, _ *Server, m *model, c *rawClient) {
		m.fail = func(*flotillav1.Request) (*flotillav1.Response, error) {
			return &flotillav1.Response{Code: flotillav1.Code_UNKNOWN}, nil
		}
		c.sendLines("SET k v; GET k; HSET h f 1; HGET h f")
		c.expectReplies("-UNKNOWN", "-NOTAPPLIED", "-UNKNOWN", "-NOTAPPLIED")
		m.expectRequests(t, 1)
	})
}

func TestLargeValuesStayOutOfTheLog(t *testing.T) {
	onOneShard(t, func(t *testing.T, _ *Server, m *model, c *rawClient) {
		c.expect("+OK\r\n", "SET", "k", kib(100))
		m.expectRequests(t, 1)
		// Only the first pipeline tries one request: as a frame, and then as a program.
		for i, requests := range []int{2, 3} {
			c.sendLines("INCR n; GET k; INCR n")
			c.expectReplies(":"+itoa(int64(2*i+1)), "$102400", ":"+itoa(int64(2*i+2)))
			m.expectRequests(t, requests)
		}
	})
}

// TestAHeldMessageDelaysNoCommandOnKeys also checks that the message keeps its place among subscriptions.
func TestAHeldMessageDelaysNoCommandOnKeys(t *testing.T) {
	onOneShard(t, func(t *testing.T, _ *Server, m *model, c *rawClient) {
		m.hold = make(chan struct{})
		c.sendLines("SET a 1; PUBLISH news 1; SET b 1; MULTI; PUBLISH news 2; PUBLISH news 3; EXEC; SUBSCRIBE news; PING")
		time.Sleep(time.Second)
		close(m.hold)
		c.expectReplies("+OK", ":0", "+OK", "+OK", "+QUEUED", "+QUEUED", "*2\r\n:0\r\n:0", "*3\r\n$9\r\nsubscribe", "*2\r\n$4\r\npong")
		m.expectRequests(t, 1)
	})
}

// TestHeldMessagesKeepTheirOrder sends enough commands for a bulk load, and ends the connection at once.
func TestHeldMessagesKeepTheirOrder(t *testing.T) {
	const rounds = 40
	onOneShard(t, func(_ *testing.T, s *Server, _ *model, c *rawClient) {
		subscriber := dial(c.t, s.Addr().String())
		subscriber.do("SUBSCRIBE", "news")
		c.sendLines(strings.Repeat(`SET k 1; PUBLISH news a; MULTI; INCR k; PUBLISH news b; EXEC; PUBLISH news c; `+
			`EVAL "redis.call('publish', 'news', 'd')" 1 k; PUBLISH news e; `, rounds) + "QUIT")
		for _, payload := range strings.Repeat("abcde", rounds) {
			subscriber.expectReplies(array("message", "news", string(payload)))
		}
	})
}

// A leader would estimate the answer to plain operations from the old value of k, which has no bytes.
func TestReadsOfANewLargeValueAreCombinedAsAProgram(t *testing.T) {
	onOneShard(t, func(t *testing.T, _ *Server, m *model, c *rawClient) {
		m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
			if len(q.Ops) > 1 && q.Ops[0].GetPut() != nil {
				t.Errorf("the SET shares a request of %d plain operations", len(q.Ops))
			}
			return nil, nil
		}
		c.sendLines("SET k " + kib(60) + "; GET k; DEL k; GET k")
		c.expectReplies("+OK", "$61440", ":1", "$-1")
		m.expectRequests(t, 1)
	})
}

func TestConstantRepliesNeedNoRequest(t *testing.T) {
	onOneShard(t, func(t *testing.T, _ *Server, m *model, c *rawClient) {
		c.sendLines("OBJECT HELP; XINFO HELP; XGROUP HELP; PFSELFTEST; MULTI; OBJECT HELP; EXEC; OBJECT HELP me")
		c.expectReplies("*11\r\n+OBJECT", "*9\r\n+XINFO", "*13\r\n+XGROUP", "+OK", "+OK", "+QUEUED", "*1\r\n*11\r\n+OBJECT", "-ERR wrong number")
		m.expectRequests(t, 0)
	})
}

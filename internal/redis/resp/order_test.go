package resp

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// wakingCalls are ways to notify other clients of the purchase order whose key replaces %s.
var wakingCalls = [][][]string{
	{{"XADD", "events", "*", "id", "%s"}},
	{{"RPUSH", "queue", "%s"}},
	{{"ZADD", "due", "1", "%s"}},
	{{"EVAL", "return redis.call('rpush', KEYS[1], ARGV[1])", "1", "other", "%s"}},
	{{"MULTI"}, {"SADD", "seen", "%s"}, {"LPUSH", "recent", "%s"}, {"EXEC"}},
	{{"MULTI"}, {"INCR", "orders"}, {"PUBLISH", "channel", "%s"}, {"EXEC"}},
}

// TestWakeupsComeLast sends a pipeline that stores purchase orders, each followed by a command that notifies others of it.
// The purchase order must exist when such a command runs, also below feature level 9. Each way has a pipeline of its own,
// because one ordered command orders all others.
func TestWakeupsComeLast(t *testing.T) {
	for _, calls := range wakingCalls {
		t.Run(calls[len(calls)/2][0], func(t *testing.T) { checkWakeups(t, calls) })
	}
}

func checkWakeups(t *testing.T, calls [][]string) {
	const orders = 300
	s, m := startModel(t, 64, nil)
	m.shardMap.Level = protocol.Level8
	var notifications atomic.Int32
	m.fail = func(req *flotillav1.Request) (*flotillav1.Response, error) {
		storedHere := make(map[string]bool)
		for _, op := range req.Ops {
			switch args := op.GetRun().GetArgs(); {
			case len(args) == 0 || string(args[0]) == "SADD":
			case string(args[0]) == "set":
				storedHere[string(args[1])] = !req.Spread
			case strings.HasPrefix(string(args[len(args)-1]), "order:"):
				if key := args[len(args)-1]; !storedHere[string(key)] && m.versions([][]byte{key})[0] == 0 {
					t.Errorf("%q ran before its purchase order was stored", args)
				}
				notifications.Add(1)
			}
		}
		return nil, nil
	}
	var input strings.Builder
	for i := range orders {
		order := fmt.Sprint("order:", i)
		input.WriteString(array("SET", order, "paid"))
		for _, call := range calls {
			input.WriteString(array(strings.Split(strings.ReplaceAll(strings.Join(call, "\n"), "%s", order), "\n")...))
		}
	}
	c := dial(t, s.Addr().String())
	go io.WriteString(c.nc, input.String())
	for range orders * (1 + len(calls)) {
		if r := c.reply(); r[0] == '-' {
			t.Fatalf("a command failed: %q", r)
		}
	}
	if got, want := int(notifications.Load()), orders; got != want {
		t.Errorf("there were %d notifications of purchase orders, want %d", got, want)
	}
}

// failKey makes the requests that use the key "bad" fail after a second.
func (m *model) failKey(code flotillav1.Code) {
	m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
		if !slices.ContainsFunc(requestKeys(q), func(key []byte) bool { return string(key) == "bad" }) {
			return nil, nil
		}
		time.Sleep(time.Second)
		return &flotillav1.Response{Code: code}, nil
	}
}

func TestWhatFollowsAFailedWrite(t *testing.T) {
	const skipped = "-" + errEarlierFailed
	for _, test := range []struct {
		code    flotillav1.Code
		replies []string
	}{
		{flotillav1.Code_NO_QUORUM, []string{"-NOTAPPLIED", skipped, "$-1", skipped, "+OK", "+QUEUED", skipped, skipped, skipped, skipped}},
		{flotillav1.Code_UNKNOWN, []string{"-UNKNOWN", skipped, "$-1", skipped, "+OK", "+QUEUED", skipped, skipped, skipped, skipped}},
		// As in Redis, a command that is refused for what it is stops no other.
		{flotillav1.Code_INVALID, []string{"-UNSUPPORTED", "+OK", "$1", ":0", "+OK", "+QUEUED", "*1", "*2", "+OK", ":0"}},
	} {
		loopback.Virtual(t, func(t *testing.T) {
			s, m := startModel(t, 64, nil)
			m.failKey(test.code)
			c := dial(t, s.Addr().String())
			c.sendLines("SET bad 1")
			time.Sleep(time.Millisecond)
			c.sendLines("SET ready 1; GET ready; PUBLISH news 1; MULTI; RPUSH list 1; EXEC; BLPOP list 1; FLUSHALL; PUBLISH news 2")
			c.expectReplies(test.replies...)
			c.expect("+OK\r\n", "SET", "later", "1")
		})
	}
}

func TestAWriteOutsideThePipelineStopsLaterWrites(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 64, nil)
		var hasQuorum atomic.Bool
		m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
			if hasQuorum.Load() {
				return nil, nil
			}
			time.Sleep(time.Second)
			return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}, nil
		}
		c := dial(t, s.Addr().String())
		const skipped = "-" + errEarlierFailed
		c.sendLines("FLUSHALL; SET ready 1")
		c.expectReplies("-", skipped)
		c.sendLines("SET data 1; XREAD BLOCK 1 STREAMS s 0; SET ready 1")
		c.expectReplies("-NOTAPPLIED", "", skipped)

		hasQuorum.Store(true)
		c.expect("+OK\r\n", "WATCH", "absent")
		hasQuorum.Store(false)
		c.sendLines("MULTI; SET data 1; EXEC; SET ready 1")
		c.expectReplies("+OK", "+QUEUED", "-NOTAPPLIED", skipped)
	})
}

func TestClusterClientsWaitOnlyForTheirShards(t *testing.T) {
	nodes, _, finder := startFinder(t)
	release := make(chan struct{})
	defer close(release)
	nodes.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
		if string(requestKeys(q)[0]) == "slow" {
			<-release
		}
		return nil, nil
	}
	dial(t, finder).sendLines("SET slow 1; RPUSH fast 1")
	wait.For(t, "the later write has taken effect", func() bool { return nodes.versions([][]byte{[]byte("fast")})[0] > 0 })
}

func TestCommandsInStepsShareTheTimeoutOfTheirPipeline(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 64, func(o *Options) { o.RequestTimeout = requestTimeoutDefault })
		m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
			time.Sleep(time.Duration(q.TimeoutMs) * time.Millisecond)
			return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}, nil
		}
		c, began := dial(t, s.Addr().String()), time.Now()
		c.sendLines("SET a 1; WATCH b; WATCH c; WATCH d")
		c.expectReplies("-NOTAPPLIED", "-NOTAPPLIED", "-NOTAPPLIED", "-NOTAPPLIED")
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("the pipeline has failed after %v, want at most the read timeout of 3 s", took)
		}
	})
}

package resp

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/redis/script"
)

// TestSourcesInARequest checks that calls of a long script share requests. One request must not hold too many calls,
// because each call carries the script's source.
func TestSourcesInARequest(t *testing.T) {
	const calls, scriptBytes = 200, 100 << 10
	s, m := startModel(t, 1, nil)
	var largestBytes, requestCount int
	m.fail = func(req *flotillav1.Request) (*flotillav1.Response, error) {
		bytes := 0
		for _, op := range req.Ops {
			bytes += argsBytes(op.GetRun().GetArgs())
		}
		m.mu.Lock()
		defer m.mu.Unlock()
		largestBytes = max(largestBytes, bytes)
		requestCount = requestCount + 1
		return nil, nil
	}
	c := dial(t, s.Addr().String())
	source := "return 1 --" + strings.Repeat("x", scriptBytes)
	c.do("SCRIPT", "LOAD", source)
	c.send(strings.Repeat(array("EVALSHA", script.SHA1([]byte(source)), "1", "k"), calls))
	for range calls {
		if r := c.reply(); r != ":1\r\n" {
			t.Fatalf("EVALSHA got %q, want 1", r)
		}
	}
	if largestBytes > 3<<20 || requestCount > calls/10 {
		t.Errorf("the calls took %d requests, the largest with %d bytes; want few requests of at most 3 MiB", requestCount, largestBytes)
	}
}

// TestOneSourceForATransaction checks that only the first call of a script in MULTI carries the source.
func TestOneSourceForATransaction(t *testing.T) {
	const calls = 50
	s, m := startModel(t, 8, nil)
	var bytes atomic.Int64
	m.fail = func(req *flotillav1.Request) (*flotillav1.Response, error) {
		for _, op := range req.Ops {
			bytes.Add(int64(argsBytes(op.GetRun().GetArgs())))
		}
		return nil, nil
	}
	source := "return redis.call('get', KEYS[1]) --" + strings.Repeat("x", 10<<10)
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "SET", "k", "v")
	c.expect("+OK\r\n", "MULTI")
	for i := range calls {
		name := "EVAL"
		script := source
		if i%2 == 1 {
			name = "EVALSHA_RO"
			script = sha1Of(source)
		}
		c.expect("+QUEUED\r\n", name, script, "1", "k")
	}
	c.expect(fmt.Sprintf("*%d\r\n", calls)+strings.Repeat("$1\r\nv\r\n", calls), "EXEC")
	if n := bytes.Load(); n > 2*int64(len(source)) {
		t.Errorf("the request has %d bytes, want the source only once", n)
	}
}

func sha1Of(source string) string { return script.SHA1([]byte(source)) }

// TestWhichCallsOfAScriptAreTrials counts the calls that are sent as reads.
func TestWhichCallsOfAScriptAreTrials(t *testing.T) {
	const (
		calls  = 1000
		reader = "return redis.call('get', KEYS[1])"
		writer = "if KEYS[1] then return redis.call('incr', KEYS[1]) end"
	)
	for _, c := range []struct {
		name       string
		pipeline   [][]string
		wantTrials int64
	}{
		{"a reader", [][]string{{"EVAL", reader, "1", "k"}}, calls},
		{"under ONCE", [][]string{{"ONCE", "id", "60", "EVAL", reader, "1", "k"}}, 0},
		{"in MULTI", [][]string{{"MULTI"}, {"EVAL", reader, "1", "k"}, {"EXEC"}}, 0},
		{"a writer", [][]string{{"EVAL", writer, "1", "k"}}, 12},
		{"a writer without a branch", [][]string{{"EVAL", "local n = tonumber(redis.call('INCR', KEYS[1])) return n", "1", "k"}}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, m := startModel(t, 1, nil)
			var trials atomic.Int64
			m.fail = func(req *flotillav1.Request) (*flotillav1.Response, error) {
				if run := req.Ops[0].GetRun(); run.GetReads() || run.GetIsTrial() {
					trials.Add(1)
				}
				return nil, nil
			}
			client := dial(t, s.Addr().String())
			for range calls {
				for _, args := range c.pipeline {
					if r := client.do(args...); r[0] == '-' {
						t.Fatalf("%q replies %q", args, r)
					}
				}
			}
			if got := trials.Load(); got != c.wantTrials {
				t.Errorf("%d of %d calls were trials, want %d", got, calls, c.wantTrials)
			}
		})
	}
}

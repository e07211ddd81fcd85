package resp

import (
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestRequestsByKind checks that each command is counted once, under its kind.
func TestRequestsByKind(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 16, nil)
		c := dial(t, s.Addr().String())
		for _, command := range []string{
			"SET k v", "DEL none", "GET k", "EXISTS k", "HGET k f", "EVAL return(1) 0", "MULTI", "SET k v", "SET k v", "EXEC", "WATCH k",
			"PUBLISH c m", "PING", "FOO", "GET", "CONFIG RESETSTAT", "BLPOP none 0.1",
		} {
			c.do(strings.Fields(command)...)
		}
		want := [requeststats.KindCount]uint64{requeststats.Read: 3, requeststats.Write: 2, requeststats.Script: 1, requeststats.Transaction: 3, requeststats.PubSub: 1, requeststats.Other: 4, requeststats.Blocking: 1}
		var got requeststats.Counts
		// The writer counts a command when it writes the reply.
		wait.For(t, "all commands are counted", func() bool {
			got = s.Requests()
			for k := range want {
				if got[k].All() != want[k] {
					return false
				}
			}
			return true
		})
		if got[requeststats.Read].Wrong != 1 || got[requeststats.Other].Wrong != 2 || got[requeststats.Read].Failed != 0 {
			t.Errorf("the counts of reads are %+v and of others %+v; want 1 and 2 client errors, and no failed read", got[requeststats.Read], got[requeststats.Other])
		}
		if waited := got[requeststats.Blocking].Time; waited >= 100*time.Millisecond {
			t.Errorf("BLPOP has a latency of %v, which wrongly includes the time that it was blocked", waited)
		}
		m.mu.Lock()
		m.fail = func(*flotillav1.Request) (*flotillav1.Response, error) {
			return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}, nil
		}
		m.mu.Unlock()
		c.do("GET", "k")
		wait.For(t, "a failure of the cluster is counted", func() bool { return s.Requests()[requeststats.Read].Failed == 1 })
	})
}

// TestSlowRequests checks that a slow request is recorded with its command and the breakdown of its latency.
func TestSlowRequests(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 16, func(o *Options) { o.Password, o.RequestTimeout = "secret", time.Second })
		c := dial(t, s.Addr().String())
		c.expect("+OK\r\n", "AUTH", "secret")
		m.mu.Lock()
		m.fail = func(*flotillav1.Request) (*flotillav1.Response, error) {
			time.Sleep(2 * requeststats.SlowTime)
			return &flotillav1.Response{Code: flotillav1.Code_BUSY, SpentUs: 7000, LogUs: 3000}, nil
		}
		m.mu.Unlock()
		c.do("SELECT", "3")
		c.do("EVAL", "return 1", "1", "\x00key")
		var r *flotillav1.SlowRequest
		wait.For(t, "the script is there", func() bool {
			slow := s.SlowRequests()
			i := slices.IndexFunc(slow, func(r *flotillav1.SlowRequest) bool { return r.Command == "eval" })
			if i >= 0 {
				r = slow[i]
			}
			return i >= 0
		})
		if r.Command != "eval" || string(r.Key) != "\x00key" || r.Database != 3 || r.Shard == nil || !r.Failed || r.SpentUs != 7000 || r.LogUs != 3000 ||
			r.TookUs < 10_000 || r.Door != "redis" || r.Client != c.nc.LocalAddr().String() {
			t.Errorf("the slow request is %v, want the script's key, database, shard, failure, timings and client", r)
		}
		auth := slowCommand{call: callInfo{cmd: s.commands.find([]byte("auth")), argCount: 2, firstArg: []byte("secret")}}
		if args := strings.Join(auth.args(), " "); args != "auth (redacted)" {
			t.Errorf("the log would show AUTH as %q, want the password redacted", args)
		}
	})
}

package resp

import (
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestCommandStats checks that INFO counts calls and errors by command, until CONFIG RESETSTAT.
func TestCommandStats(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "SET", "k", "v")
	c.expect("$1\r\nv\r\n", "GET", "k")
	c.expect("$-1\r\n", "GET", "none")
	c.expect("-"+errWrongType+"\r\n", "HGET", "k", "f")
	c.do("FOO")
	c.do("OBJECT", "ENCODING", "k")
	expectInfo := func(section string, want ...string) {
		t.Helper()
		// The writer counts a command when it writes the reply.
		wait.For(t, fmt.Sprint(want), func() bool {
			got := c.do("INFO", section)
			for _, line := range want {
				if !strings.Contains(got, "\r\n"+line) {
					return false
				}
			}
			return true
		})
	}
	expectInfo("commandstats", "cmdstat_get:calls=2,usec=", "cmdstat_set:calls=1,usec=", "cmdstat_hget:calls=1,usec=", "cmdstat_object|encoding:calls=1,usec=")
	expectInfo("all", "# Commandstats", "errorstat_ERR:count=1", "errorstat_WRONGTYPE:count=1", "db0:keys=1,expires=0,avg_ttl=0")
	if got := c.do("INFO"); strings.Contains(got, "Commandstats") || !strings.Contains(got, "# Errorstats") {
		t.Errorf("INFO without arguments is %q, want Errorstats but no Commandstats", got)
	}
	c.expect("+OK\r\n", "CONFIG", "RESETSTAT")
	if got := c.do("INFO", "commandstats", "errorstats"); strings.Contains(got, "_get:") || strings.Contains(got, "WRONGTYPE") {
		t.Errorf("after CONFIG RESETSTAT, INFO still has old counts: %q", got)
	}
}

func TestSlowLog(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 16, nil)
		c := dial(t, s.Addr().String())
		c.expect("+OK\r\n", "CLIENT", "SETNAME", "me")
		m.mu.Lock()
		m.fail = func(*flotillav1.Request) (*flotillav1.Response, error) {
			time.Sleep(2 * requeststats.SlowTime)
			return nil, nil
		}
		m.mu.Unlock()
		c.do("SET", "k", "v", "EX", "100")
		c.do("GET", strings.Repeat("k", 200))
		var got string
		wait.For(t, "both commands are in the log", func() bool {
			got = c.do("SLOWLOG", "GET")
			return strings.HasPrefix(got, "*2\r\n")
		})
		for _, want := range []string{
			"*2\r\n$3\r\nget\r\n$147\r\n" + strings.Repeat("k", 128) + "... (72 more bytes)\r\n",
			"*3\r\n$3\r\nset\r\n$1\r\nk\r\n$22\r\n... (3 more arguments)\r\n", "$2\r\nme\r\n", c.nc.LocalAddr().String(),
		} {
			if !strings.Contains(got, want) {
				t.Errorf("SLOWLOG GET returned %q, want it to contain %q", got, want)
			}
		}
		c.expect("+OK\r\n", "SLOWLOG", "RESET")
		c.expect("*0\r\n", "SLOWLOG", "GET", "-1")
	})
}

func TestClientKill(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	c := dial(t, s.Addr().String())
	dialVictim := func() (*rawClient, string) {
		v := dial(t, s.Addr().String())
		return v, strings.Trim(v.do("CLIENT", "ID"), ":\r\n")
	}
	expectClosed := func(v *rawClient) {
		t.Helper()
		if rest := v.rest(); rest != "" {
			t.Errorf("a killed client got %q", rest)
		}
		// Wait until the connection is removed. Otherwise the next CLIENT KILL would count it again.
		wait.For(t, "the server has forgotten it", func() bool { return len(s.conns.all()) <= 1 })
	}
	v, id := dialVictim()
	c.expect(":1\r\n", "CLIENT", "KILL", "ID", id)
	expectClosed(v)
	v, _ = dialVictim()
	c.expect("+OK\r\n", "CLIENT", "KILL", v.nc.LocalAddr().String())
	expectClosed(v)
	v, _ = dialVictim()
	v.send(array("BLPOP", "k", "0"))
	wait.For(t, "the client is blocked", func() bool { return s.blocked.blockedCount() == 1 })
	c.expect(":1\r\n", "CLIENT", "KILL", "TYPE", "normal")
	expectClosed(v)
	c.expect(":1\r\n", "CLIENT", "KILL", "USER", "default", "SKIPME", "no")
	expectClosed(c)
}

func TestClientPause(t *testing.T) {
	s, _ := startModel(t, 16, nil)
	a, b := dial(t, s.Addr().String()), dial(t, s.Addr().String())
	a.expect("+OK\r\n", "CLIENT", "PAUSE", "100000", "WRITE")
	a.expect("$-1\r\n", "GET", "k")
	b.send(array("GET", "k") + array("SET", "k", "v"))
	if got := b.reply(); got != "$-1\r\n" {
		t.Errorf("a read before a paused write got %q, want null", got)
	}
	time.Sleep(5 * pausePollInterval)
	a.expect("$-1\r\n", "GET", "k")
	a.expect("+OK\r\n", "CLIENT", "UNPAUSE")
	if got := b.reply(); got != "+OK\r\n" {
		t.Errorf("a write after the pause got %q, want OK", got)
	}
}

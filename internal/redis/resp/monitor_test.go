package resp

import (
	"regexp"
	"strings"
	"testing"
)

// TestMonitorAsRedis checks that MONITOR shows the same commands in the same form as Redis, and no passwords.
func TestMonitorAsRedis(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	monitorLines := func(addr string) (lines []string) {
		monitor, c := dial(t, addr), dial(t, addr)
		c.do("SELECT", "3")
		monitor.expect("+OK\r\n", "MONITOR")
		c.do("set", "k", "a \"b\" \\ \n\r\t\a\b\x00\x7f\xff é")
		c.do("GET", "none")
		c.do("AUTH", "secret")
		c.do("AUTH", "default", "secret")
		c.do("HELLO", "2", "AUTH", "default", "secret", "SETNAME", "me")
		c.do("CONFIG", "SET", "hz", "10")
		c.do("no", "command")
		c.do("MULTI")
		c.do("INCR", "n")
		c.do("EXEC")
		c.do("PING", "last")
		for line := ""; !strings.Contains(line, "last"); {
			line = monitor.reply()
			lines = append(lines, regexp.MustCompile(`\d+\.\d{6} \[(\d+) 127.0.0.1:\d+\]`).ReplaceAllString(line, "TIME [$1 CLIENT]"))
		}
		return lines
	}
	got, want := strings.Join(monitorLines(s.Addr().String()), ""), strings.Join(monitorLines(startRedis(t)), "")
	if got != want || strings.Contains(got, "secret") {
		t.Errorf("MONITOR shows\n%s, Redis\n%s", got, want)
	}
}

// TestMonitorEnds checks that a monitor gets no more lines after RESET, and is no longer counted.
func TestMonitorEnds(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	monitor, c := dial(t, s.Addr().String()), dial(t, s.Addr().String())
	monitor.expect("+OK\r\n", "MONITOR")
	c.expect("+OK\r\n", "SET", "k", strings.Repeat("v", monitorArgBytes+5))
	if line := monitor.reply(); !strings.HasSuffix(line, "vvv\" (5 more bytes)\r\n") {
		t.Errorf("the monitor gets %.100q, want a truncated value", line)
	}
	monitor.expect("+RESET\r\n", "RESET")
	c.expect(":1\r\n", "EXISTS", "k")
	monitor.expect("+PONG\r\n", "PING")
	if n := s.monitors.count.Load(); n != 0 {
		t.Errorf("%d monitors are left after RESET, want 0", n)
	}
}

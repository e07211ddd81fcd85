package resp

import (
	"strings"
	"testing"
)

// TestSettingsOfRedis checks that each setting has the same names and accepts the same values as in Redis 7.0.
func TestSettingsOfRedis(t *testing.T) {
	reference := dial(t, startRedis(t))
	s, _ := startModel(t, 8, nil)
	ours := dial(t, s.Addr().String())
	values := []string{"yes", "1", "", "NO", "clients", "0", "-1", "-3", "2", "07", "99", "100", "1001", "1k", "5Mb", "9223372036854775807", "9223372036854775808", "2147483648"}
	for _, setting := range allSettings() {
		for _, name := range setting.names {
			for _, value := range values {
				got := ours.do("CONFIG", "SET", name, value)
				want := reference.do("CONFIG", "SET", name, value)
				if strings.Contains(want, "Active defragmentation cannot be enabled") {
					// This build of Redis does not support the setting.
					ours.do("CONFIG", "SET", name, "no")
					continue
				}
				if got != want {
					t.Errorf("CONFIG SET %s %q: %q, Redis %q", name, value, got, want)
				}
				if got, want := ours.do("CONFIG", "GET", name), reference.do("CONFIG", "GET", name); got != want {
					t.Errorf("CONFIG GET %s after %q: %q, Redis %q", name, value, got, want)
				}
			}
		}
	}
}

// TestConfigSetRefusesToWeakenGuarantees checks that CONFIG SET refuses a value that would weaken a guarantee, and says
// why.
func TestConfigSetRefusesToWeakenGuarantees(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	c := dial(t, s.Addr().String())
	for _, pair := range [][2]string{{"maxmemory", "100mb"}, {"maxmemory-policy", "allkeys-lru"}, {"notify-keyspace-events", "KEA"}, {"min-replicas-to-write", "1"}} {
		if got := c.do("CONFIG", "SET", "hz", "77", pair[0], pair[1]); !strings.HasPrefix(got, "-UNSUPPORTED CONFIG SET failed") || !strings.Contains(got, " - can't set immutable config: ") {
			t.Errorf("CONFIG SET %s got %q, want a refusal with a reason", pair, got)
		}
		c.expect("+OK\r\n", "CONFIG", "SET", pair[0], currentValue(s, pair[0]))
	}
	// A refused CONFIG SET changes none of its settings.
	c.expect("*2\r\n$2\r\nhz\r\n$2\r\n10\r\n", "CONFIG", "GET", "hz")
}

func currentValue(s *Server, name string) string {
	for _, p := range parameters() {
		if p.name == name {
			return p.value(s)
		}
	}
	return ""
}

// TestSlowLogSettings checks that the settings of the slow log have the same effect as in Redis.
func TestSlowLogSettings(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "CONFIG", "SET", "slowlog-log-slower-than", "0")
	c.expect("+PONG\r\n", "PING")
	c.expect("+OK\r\n", "CONFIG", "SET", "slowlog-log-slower-than", "-1")
	c.expect("+OK\r\n", "SLOWLOG", "RESET")
	c.expect("+PONG\r\n", "PING")
	c.expect(":0\r\n", "SLOWLOG", "LEN")
}

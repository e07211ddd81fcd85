package resp

import (
	"strings"
	"testing"
	"time"
)

func TestRate(t *testing.T) {
	var r rate
	timeAt := func(seconds float64) time.Time {
		return time.Unix(1000, 0).Add(time.Duration(seconds * float64(time.Second)))
	}
	// Add ten per second for three seconds.
	for i := range 30 {
		r.add(1, timeAt(float64(i)/10))
	}
	for seconds, want := range map[float64]int64{2.9: 10, 3.5: 10, 5: 0} {
		if got := r.current(timeAt(seconds)); got != want {
			t.Errorf("after %v s the rate is %d, want %d", seconds, got, want)
		}
	}
}

// TestInfoForHealthPages checks that INFO has correct values for the fields that Sidekiq, RedisInsight and redis-cli
// --stat show.
func TestInfoForHealthPages(t *testing.T) {
	s, _ := startModel(t, 8, nil)
	c := dial(t, s.Addr().String())
	c.expect("+OK\r\n", "SET", "k", "v")
	c.expect("$1\r\nv\r\n", "GET", "k")
	c.expect("*2\r\n$1\r\nv\r\n$-1\r\n", "MGET", "k", "none")
	info := c.do("INFO")
	for _, line := range []string{"keyspace_hits:2", "keyspace_misses:1", "connected_clients:1", "role:master", "maxmemory_human:0B", "evicted_keys:0"} {
		if !strings.Contains(info, "\r\n"+line+"\r\n") {
			t.Errorf("INFO has no %s", line)
		}
	}
	for _, name := range []string{"redis_version", "uptime_in_days", "used_memory_human", "used_memory_peak_human", "used_memory_rss", "mem_fragmentation_ratio",
		"total_commands_processed", "instantaneous_ops_per_sec", "total_net_input_bytes", "total_net_output_bytes", "used_cpu_sys", "aof_rewrite_in_progress"} {
		if !strings.Contains(info, "\r\n"+name+":") {
			t.Errorf("INFO has no %s", name)
		}
	}
	for n, want := range map[uint64]string{0: "0B", 1023: "1023B", 1536: "1.50K", 5 << 30: "5.00G"} {
		if got := humanBytes(n); got != want {
			t.Errorf("humanBytes(%d) = %s, want %s", n, got, want)
		}
	}
}

package resp

import (
	"fmt"
	"io"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// wakingCalls are commands that notify other clients of the purchase order whose key replaces %s.
var wakingCalls = [][]string{
	{"XADD", "events", "*", "id", "%s"},
	{"RPUSH", "queue", "%s"},
	{"ZADD", "due", "1", "%s"},
	{"EVAL", "return redis.call('rpush', KEYS[1], ARGV[1])", "1", "other", "%s"},
	{"MULTI"}, {"SADD", "seen", "%s"}, {"LPUSH", "recent", "%s"}, {"EXEC"},
	{"MULTI"}, {"INCR", "orders"}, {"PUBLISH", "channel", "%s"}, {"EXEC"},
}

// TestWakeupsComeLast sends a pipeline that stores purchase orders, each followed by commands that notify others of it.
// The purchase order must exist when such a command runs.
func TestWakeupsComeLast(t *testing.T) {
	const orders = 300
	s, m := startModel(t, 64, nil)
	notifications := 0
	m.fail = func(req *flotillav1.Request) (*flotillav1.Response, error) {
		for _, op := range req.Ops {
			args := op.GetRun().GetArgs()
			if len(args) == 0 || !strings.HasPrefix(string(args[len(args)-1]), "order:") || string(args[0]) == "SADD" {
				continue
			}
			key := args[len(args)-1]
			shard := m.shardOf(key)
			shard.mu.Lock()
			_, exists := shard.find(key)
			shard.mu.Unlock()
			if !exists {
				t.Errorf("%q ran before its purchase order was stored", args)
			}
			m.mu.Lock()
			notifications++
			m.mu.Unlock()
		}
		return nil, nil
	}
	var input strings.Builder
	replyCount := 0
	for i := range orders {
		order := fmt.Sprint("order:", i)
		input.WriteString(array("SET", order, "paid"))
		replyCount++
		for _, call := range wakingCalls {
			args := strings.Split(strings.ReplaceAll(strings.Join(call, "\n"), "%s", order), "\n")
			input.WriteString(array(args...))
			replyCount++
		}
	}
	c := dial(t, s.Addr().String())
	go io.WriteString(c.nc, input.String())
	for range replyCount {
		if r := c.reply(); r[0] == '-' {
			t.Fatalf("a command failed: %q", r)
		}
	}
	// Six of the wakingCalls notify others: XADD, RPUSH, ZADD, EVAL, LPUSH and PUBLISH.
	if want := orders * 6; notifications != want {
		t.Errorf("there were %d notifications of purchase orders, want %d", notifications, want)
	}
}

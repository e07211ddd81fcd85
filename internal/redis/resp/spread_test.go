package resp

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// startSpreading starts a server below feature level 9, on a model that checks frames, which carry independent commands for
// several shards of one group. The model refuses a frame if the function refuse returns true.
func startSpreading(t *testing.T, shards int, refuse func() bool) (*Server, *model) {
	s, m := startModel(t, shards, nil)
	m.shardMap.Level = protocol.Level8
	m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
		if !q.Spread {
			return nil, nil
		}
		keys := requestKeys(q)
		for _, key := range keys {
			if shardmap.Shard(key, shards)%modelGroups != shardmap.Shard(keys[0], shards)%modelGroups || len(q.Compares) > 0 {
				t.Errorf("a spread request has keys of several groups, or compares: %v", q)
			}
		}
		if refuse() {
			return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: "a key is locked"}, nil
		}
		return nil, nil
	}
	return s, m
}

// TestOneRequestForEachGroup counts the requests for the commands of one read from the socket.
func TestOneRequestForEachGroup(t *testing.T) {
	const commands = 16
	s, m := startSpreading(t, 256, func() bool { return false })
	c := dial(t, s.Addr().String())
	for _, command := range []struct{ words, reply string }{
		{"SET s%d v", "+OK\r\n"}, {"GET s%d", "$1\r\nv\r\n"}, {"HSET h%d f v", ":1\r\n"}, {"HLEN h%d", ":1\r\n"}, {"RPUSH l%d v", ":1\r\n"},
	} {
		var pipeline strings.Builder
		for i := range commands {
			pipeline.WriteString(array(strings.Fields(fmt.Sprintf(command.words, i))...))
		}
		c.send(pipeline.String())
		for range commands {
			if got := c.reply(); got != command.reply {
				t.Fatalf("%s got %q, want %q", command.words, got, command.reply)
			}
		}
		m.mu.Lock()
		if m.requests > modelGroups {
			t.Errorf("%s: %d requests for %d groups, want at most one each", command.words, m.requests, modelGroups)
		}
		m.requests = 0
		m.mu.Unlock()
	}
}

// TestSpreadPipelinesKeepTheirOrder checks the order while groups refuse some of the spread requests.
func TestSpreadPipelinesKeepTheirOrder(t *testing.T) {
	const keys, rounds = 40, 50
	var spreadCount atomic.Int32
	s, _ := startSpreading(t, 16, func() bool { return spreadCount.Add(1)%3 == 0 })
	c := dial(t, s.Addr().String())
	for round := range rounds {
		var pipeline, want strings.Builder
		for i := range 2 * keys {
			key := fmt.Sprint("key", i*7%keys)
			n := 2*round + 1 + i/keys
			pipeline.WriteString(array("INCR", key) + array("GET", key))
			fmt.Fprintf(&want, ":%d\r\n$%d\r\n%d\r\n", n, len(fmt.Sprint(n)), n)
		}
		c.send(pipeline.String())
		var got strings.Builder
		for range 4 * keys {
			got.WriteString(c.reply())
		}
		if got.String() != want.String() {
			t.Fatalf("round %d: %q, want %q", round, got.String(), want.String())
		}
	}
	if spreadCount.Load() < rounds {
		t.Errorf("only %d requests were spread requests, want at least one per round", spreadCount.Load())
	}
}

// orderingLane records whether SetSerial was called.
type orderingLane struct {
	Lane
	serial bool
}

func (l *orderingLane) SetSerial() { l.serial = true }

func TestCommandsAreOrderedOnlyOnce(t *testing.T) {
	lane := new(orderingLane)
	newPipe(lane, new(cluster), new(pool), nil, time.Second)
	if !lane.serial {
		t.Error("the connection's lane orders its requests again")
	}
}

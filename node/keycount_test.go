package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/node/internal/redisbackend"
)

// TestInfoCountsFewKeysExactly checks that INFO counts a small number of keys exactly, and
// does not wait for a node that is known to be down.
func TestInfoCountsFewKeysExactly(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		r := nodes[0].redis()
		var pairs []any
		for i := range 100 {
			pairs = append(pairs, fmt.Sprint("key", i), "x")
		}
		succeed(r.MSet(t.Context(), pairs...).Result())(t)
		// MSET is a transaction, and some groups apply it only after its response. INFO would not wait for them.
		time.Sleep(100 * time.Millisecond)
		check := func(want string) {
			t.Helper()
			began := time.Now()
			got := succeed(r.Info(t.Context(), "keyspace").Result())(t)
			if took := time.Since(began); got != "# Keyspace\r\n"+want || took > 50*time.Millisecond {
				t.Errorf("after %v: %q, want %q", took, got, want)
			}
		}
		// INFO must not count keys for these sections. If it did, the check below would get the cached count.
		succeed(r.Info(t.Context(), "server", "replication").Result())(t)
		for i := range 30 {
			succeed(r.Expire(t.Context(), fmt.Sprint("key", i), time.Hour).Result())(t)
		}
		check("db0:keys=100,expires=30,avg_ttl=0\r\n")
		succeed(r.Move(t.Context(), "key7", 5).Result())(t)
		succeed(r.Persist(t.Context(), "key8").Result())(t)
		cl.Unplug(2)
		time.Sleep(3 * redisbackend.KeyCountTTL)
		check("db0:keys=99,expires=28,avg_ttl=0\r\ndb5:keys=1,expires=1,avg_ttl=0\r\n")
	})
}

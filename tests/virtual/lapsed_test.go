package virtual

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestWritesFindNoHashWhoseFieldsHaveExpired writes just after the last field has expired, before the hash is swept.
func TestWritesFindNoHashWhoseFieldsHaveExpired(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 8, Groups: 3})
		ctx, kv, redis := t.Context(), c.Client(), goredis.DialNode(t, c.Cluster.Cluster, 0)
		command := func(name string, args ...any) func(string) (any, error) {
			return func(key string) (any, error) { return redis.Do(ctx, append([]any{name, key}, args...)...).Result() }
		}
		txn := func(condition func(string) client.Compare, otherKey string) func(string) (any, error) {
			return func(key string) (any, error) {
				r, err := kv.Txn().If(condition(key)).Then(client.PutOp(key+otherKey, nil)).Commit(ctx)
				return r.Succeeded, err
			}
		}
		for i, w := range []struct {
			write func(key string) (any, error)
			want  string
		}{
			{command("SETNX", "v"), "1"}, {command("INCR"), "1"}, {command("APPEND", "ab"), "2"}, {command("DEL"), "0"},
			{command("EXPIRE", 100), "0"}, {command("SET", "v", "NX"), "OK"},
			{txn(client.Absent, ""), "true"}, {txn(client.Exists, ""), "false"}, {txn(client.Absent, "other"), "true"},
		} {
			key := fmt.Sprint("hash", i)
			mustSucceed(t, redis.HSet(ctx, key, "f", "v").Err())
			mustSucceed(t, redis.Do(ctx, "HPEXPIRE", key, 103, "FIELDS", 1, "f").Err())
			time.Sleep(104 * time.Millisecond) // This is virtual time.
			if got, err := w.write(key); err != nil || fmt.Sprint(got) != w.want {
				t.Errorf("write %d returns %v, %v; want %s", i, got, err, w.want)
			}
		}
	})
}

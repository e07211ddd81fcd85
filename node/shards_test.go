package node

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// TestScansOfManyShardsWhileTheyMove checks that each kind of scan finds every key once,
// even with a cursor from before the moves.
func TestScansOfManyShardsWhileTheyMove(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const keys = 400
		n, ctx := cl.createClusterAs(1, cluster.Shape{Shards: 512, Groups: 2, Replicas: 1})[0], t.Context()
		c, r := n.client(), n.redis()
		pipeline := r.Pipeline()
		for i := range keys {
			pipeline.Set(ctx, fmt.Sprint("key-", i), "value", 0)
		}
		succeed(pipeline.Exec(ctx))(t)
		firstKeys, cursor, err := r.Scan(ctx, 0, "", 50).Result()
		if err != nil {
			t.Fatal(err)
		}
		check := func(what string, found []string) {
			distinct := make(map[string]bool)
			for _, key := range found {
				distinct[key] = true
			}
			if len(found) != keys || len(distinct) != keys {
				t.Errorf("%s finds %d keys, %d of them distinct; want %d", what, len(found), len(distinct), keys)
			}
		}
		scanFrom := func(cursor uint64, found []string) []string {
			return slices.AppendSeq(found, r.Scan(ctx, cursor, "", 70).Iterator().Vals(ctx))
		}
		var scans sync.WaitGroup
		for i := range 4 {
			scans.Go(func() {
				var listed []string
				for item := range c.Scan(ctx, client.KeysOnly()) {
					listed = append(listed, item.Key)
				}
				check("Scan", listed)
				check("SCAN", scanFrom(0, nil))
				check("KEYS", r.Keys(ctx, "*").Val())
				if count, err := c.Count(ctx); count != keys || r.DBSize(ctx).Val() != keys {
					t.Errorf("Count is %d (%v), or DBSIZE is wrong", count, err)
				}
			})
			cl.MoveShardOf(fmt.Sprint("key-", i))
			scans.Wait()
		}
		check("SCAN with an early cursor", scanFrom(cursor, firstKeys))
	})
}

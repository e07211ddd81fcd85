//go:build long

package virtual

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestLongALightLoadMovesNoShard sends 540 GET a second. 40 of them are for a large key, whose name changes.
func TestLongALightLoadMovesNoShard(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Bootstrap(nodes, cluster.Shape{Shards: 128, Replicas: nodes, Groups: 4})
				c.Settle()
				redis := connTo(c, 0)
				defer redis.close()
				for round := range 3 {
					readLightly(t, redis, fmt.Sprint("large", round))
				}
				for shard, a := range c.Map().Shards {
					if a.Generation != 1 {
						t.Fatalf("shard %d has moved", shard)
					}
				}
			})
		})
	}
}

func readLightly(t *testing.T, redis *conn, largeKey string) {
	do := func(args ...any) {
		if _, err := redis.do(args...); err != nil {
			t.Fatal(err)
		}
	}
	do("SETRANGE", largeKey, 128<<10-1, "x")
	for range 80 {
		next := time.Now().Add(time.Second)
		for i := range 500 {
			do("GET", fmt.Sprint("small", i))
		}
		for range 40 {
			do("GET", largeKey)
		}
		time.Sleep(time.Until(next))
	}
}

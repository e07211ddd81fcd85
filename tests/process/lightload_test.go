//go:build process && long

package process

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestLightLoadMovesNoShard sends 540 GET a second for four minutes. 40 of them are for a large key, whose name changes.
func TestLightLoadMovesNoShard(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			t.Parallel()
			c := processes.Bootstrap(t, nodes, cluster.Shape{Shards: 128, Replicas: nodes, Groups: 4})
			c.Settle()
			for round := range 3 {
				readLightly(t, c.Redis(0), fmt.Sprint("large", round))
			}
			if moves := verifiedMoves(c); moves > 0 {
				t.Errorf("%d shards have moved:\n%s", moves, c.MustRun("events"))
			}
			shard, _ := c.Locate("large2")
			explanation := c.MustRun("explain", "shard", fmt.Sprint(shard))
			t.Log(explanation)
			if !strings.Contains(explanation, "of a core: load moves nothing unless") {
				t.Error("explain does not say why nothing moves")
			}
		})
	}
}

func readLightly(t *testing.T, r *redis.Client, largeKey string) {
	ctx := t.Context()
	pairs := []any{largeKey, strings.Repeat("x", 128<<10)}
	for i := range 500 {
		pairs = append(pairs, fmt.Sprint("small", i), "x")
	}
	if err := r.MSet(ctx, pairs...).Err(); err != nil {
		t.Fatal(err)
	}
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for tick := range 800 {
		<-ticker.C
		p := r.Pipeline()
		for i := range 50 {
			p.Get(ctx, fmt.Sprint("small", tick%10*50+i))
		}
		for range 4 {
			p.Get(ctx, largeKey)
		}
		if _, err := p.Exec(ctx); err != nil {
			t.Fatal(err)
		}
	}
}

//go:build process

package process

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// killAndRestart kills -9 the node that leads most groups, and starts it again.
func killAndRestart(ctx context.Context, c *processes.Cluster) {
	victim := c.Busiest()
	c.Kill(victim)
	pause(ctx, time.Second)
	c.Start(victim)
	c.WaitReady(victim)
}

// moveAbout orders moves of the shards that the keys are in until ctx ends. What
// is refused, as a move is under way or the group has no leader, is ordered again.
func moveAbout(ctx context.Context, c *processes.Cluster, every time.Duration, shards int, key func(int) string) {
	for pause(ctx, every) {
		shard := shardmap.Shard([]byte(key(rand.IntN(shards))), shards)
		c.Run("shard", "move", fmt.Sprint(shard), fmt.Sprint(2+rand.IntN(4)))
	}
}

// finishMoves waits until no shard moves, and returns verifiedMoves.
func finishMoves(c *processes.Cluster) int {
	c.Must("move", "wait")
	return verifiedMoves(c)
}

// verifiedMoves returns how many moves have compared the copy of their shard with the original. It is 0 if no node answers.
func verifiedMoves(c *processes.Cluster) (verified int) {
	stdout, _, _ := c.Run("move", "list", "-o", "json")
	var moves []struct{ Verified bool }
	if json.Unmarshal([]byte(stdout), &moves) != nil {
		return 0
	}
	for _, m := range moves {
		if m.Verified {
			verified++
		}
	}
	return verified
}

// soak, if it is set, makes the long tests as long and as large as the product
// promises; make load sets it. Without it they are small enough for CI.
var soak = flag.Duration("soak", 0, "run TestSoak for so long, and the other long tests at full size")

// sized is a length or a size: full with -soak, small without.
func sized[T any](full, small T) T {
	if *soak > 0 {
		return full
	}
	return small
}

// benchResult is the JSON of flotilla bench.
type benchResult struct {
	Ops     int64   `json:"ops"`
	Failed  int64   `json:"failed"`
	Seconds float64 `json:"seconds"`
	OpsPerS float64 `json:"ops_per_s"`
	P99us   int64   `json:"p99_us"`
	MaxUs   int64   `json:"max_us"`
}

// result waits for a flotilla bench -o json.
func result(t testing.TB, bench *processes.Command, within time.Duration) (r benchResult) {
	t.Helper()
	stdout, stderr, code := bench.Wait(within)
	if err := json.Unmarshal([]byte(stdout), &r); err != nil || code != 0 {
		t.Fatalf("flotilla bench: exit %d, %v\n%s%s", code, err, stdout, stderr)
	}
	return r
}

// waitApplied waits until a node that runs has applied n more entries.
func waitApplied(t *testing.T, c *processes.Cluster, n float64) {
	t.Helper()
	i := c.Running()[0]
	begin := c.Metric(i, "flotilla_entries_applied_total")
	wait.NoError(t, func() error {
		if now := c.Metric(i, "flotilla_entries_applied_total"); now < begin+n {
			return fmt.Errorf("node %d has applied %.0f entries of %.0f", i+1, now-begin, n)
		}
		return nil
	})
}

// numbered returns n keys, which lie in many shards.
func numbered(prefix string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint(prefix, ":", i))
	}
	return keys
}

// pairs returns the keys, each with the value.
func pairs(keys []string, value any) (all []any) {
	for _, key := range keys {
		all = append(all, key, value)
	}
	return all
}

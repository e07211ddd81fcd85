//go:build process

package process

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// killAndRestart kills the node that leads the most groups with -9, and restarts it.
func killAndRestart(ctx context.Context, c *processes.Cluster) {
	victim := c.BusiestNode()
	c.Kill(victim)
	pause(ctx, time.Second)
	c.Start(victim)
	c.WaitReady(victim)
}

// moveRandomly keeps moving the shard of key(i), for a random i below shards, to one of the groups 2 to 5, until ctx
// ends. shards is the cluster's number of shards. It ignores refusals, which occur if a group has no leader. An order
// cancels a move of its shard that is still in progress.
func moveRandomly(ctx context.Context, c *processes.Cluster, interval time.Duration, shards int, key func(int) string) {
	for pause(ctx, interval) {
		shard := shardmap.Shard([]byte(key(rand.IntN(shards))), shards)
		c.Run("shard", "move", fmt.Sprint(shard), fmt.Sprint(2+rand.IntN(4)))
	}
}

// finishMoves waits for all shard moves to finish, and returns the number of verified moves.
func finishMoves(t *testing.T, c *processes.Cluster) int {
	// The wait fails if it meets a move that a later order has cancelled. The move for that order then follows.
	if _, stderr, code := c.Run("move", "wait"); code != 0 && !strings.Contains(stderr, "it is cancelled") {
		t.Fatalf("flotilla move wait: exit %d: %s", code, stderr)
	}
	c.MustRun("move", "wait")
	return verifiedMoves(c)
}

// verifiedMoves returns the number of moves that have verified their copy against the original. It returns 0 if no
// node responds.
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

// soak makes the long tests run at the full length and size that the product promises. make run NAME=load sets it.
// Without it, the tests are small enough for CI.
var soak = flag.Duration("soak", 0, "run TestSoak for so long, and the other long tests at full size")

// soakOrShort returns its first argument with -soak, and its second otherwise.
func soakOrShort[T any](full, small T) T {
	if *soak > 0 {
		return full
	}
	return small
}

// benchResult is the JSON output of flotilla bench.
type benchResult struct {
	Ops     int64   `json:"ops"`
	Failed  int64   `json:"failed"`
	Seconds float64 `json:"seconds"`
	OpsPerS float64 `json:"ops_per_s"`
	P99us   int64   `json:"p99_us"`
	MaxUs   int64   `json:"max_us"`
}

// waitBench waits for flotilla bench -o json to exit, and returns its result.
func waitBench(t testing.TB, bench *processes.Command, timeout time.Duration) (r benchResult) {
	t.Helper()
	stdout, stderr, code := bench.Wait(timeout)
	if err := json.Unmarshal([]byte(stdout), &r); err != nil || code != 0 {
		t.Fatalf("flotilla bench: exit %d, %v\n%s%s", code, err, stdout, stderr)
	}
	return r
}

// waitApplied waits until the first running node has applied n more entries.
func waitApplied(t *testing.T, c *processes.Cluster, n float64) {
	t.Helper()
	i := c.RunningNodes()[0]
	appliedAtStart := c.Metric(i, "flotilla_entries_applied_total")
	wait.NoError(t, func() error {
		if applied := c.Metric(i, "flotilla_entries_applied_total"); applied < appliedAtStart+n {
			return fmt.Errorf("node %d has applied %.0f entries of %.0f", i+1, applied-appliedAtStart, n)
		}
		return nil
	})
}

// numberedKeys returns n keys that are spread over many shards.
func numberedKeys(prefix string, n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint(prefix, ":", i))
	}
	return keys
}

// msetArgs returns arguments for MSET that set each key to value.
func msetArgs(keys []string, value any) (args []any) {
	for _, key := range keys {
		args = append(args, key, value)
	}
	return args
}

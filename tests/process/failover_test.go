//go:build process

package process

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// writer is one client that increments its own counter at one node, one
// operation at a time, and remembers what was acknowledged and how long the
// longest silence was.
type writer struct {
	key     string
	acked   int64
	failed  int
	lastErr error
	gap     time.Duration // longest time between two acknowledgements
}

// load runs one writer per key until stop, all at the given node.
func load(ctx context.Context, client *redis.Client, keys []string) func() []*writer {
	var running sync.WaitGroup
	writers := make([]*writer, len(keys))
	for i, key := range keys {
		w := &writer{key: key}
		writers[i] = w
		running.Go(func() { w.run(ctx, client) })
	}
	return func() []*writer {
		running.Wait()
		return writers
	}
}

func (w *writer) run(ctx context.Context, client *redis.Client) {
	last := time.Now()
	for ctx.Err() == nil {
		// The operation outlives the end of the load: an acknowledgement that is
		// under way is waited for.
		opCtx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
		value, err := client.Incr(opCtx, w.key).Result()
		cancel()
		if err != nil {
			w.failed++
			w.lastErr = err
			continue
		}
		if value != w.acked+1 {
			w.lastErr = fmt.Errorf("INCR %s answered %d after %d was acknowledged", w.key, value, w.acked)
			w.failed++
		}
		w.acked = value
		now := time.Now()
		w.gap = max(w.gap, now.Sub(last))
		last = now
	}
}

// judge requires that nothing failed and every counter is what was
// acknowledged; it returns the longest silence of any writer.
func judge(t *testing.T, client *redis.Client, writers []*writer) (longest time.Duration, total int64) {
	t.Helper()
	for _, w := range writers {
		if w.failed > 0 {
			t.Errorf("%s: %d operations failed or answered wrongly, the last with: %v", w.key, w.failed, w.lastErr)
		}
		ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
		value, err := client.Get(ctx, w.key).Result()
		cancel()
		if err != nil || value != strconv.FormatInt(w.acked, 10) {
			t.Errorf("%s is %q (%v), %d was acknowledged last", w.key, value, err, w.acked)
		}
		longest = max(longest, w.gap)
		total += w.acked
	}
	return longest, total
}

func counters(n int) []string {
	var keys []string
	for i := range n {
		keys = append(keys, fmt.Sprintf("counter-%d", i))
	}
	return keys
}

// TestKillLeaderUnderLoad kills -9 the node that leads most groups: clients of
// another node go on, and no increment is lost or doubled.
func TestKillLeaderUnderLoad(t *testing.T) { endLeaderUnderLoad(t, (*processes.Cluster).Kill) }

// TestTerminateLeaderUnderLoad sends SIGTERM instead: the node hands its leaderships
// over and exits with 0.
func TestTerminateLeaderUnderLoad(t *testing.T) { endLeaderUnderLoad(t, (*processes.Cluster).Stop) }

func endLeaderUnderLoad(t *testing.T, end func(c *processes.Cluster, node int)) {
	c := processes.Found(t, 3, cluster.Shape{})
	victim := c.Busiest()
	client := c.Redis((victim + 1) % 3)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	finish := load(ctx, client, counters(16))
	waitCounter(t, client, "counter-0", 200)

	end(c, victim)
	reached, err := client.Get(t.Context(), "counter-0").Int()
	if err != nil {
		t.Fatal(err)
	}
	waitCounter(t, client, "counter-0", reached+500)
	stop()
	longest, total := judge(t, client, finish())
	t.Logf("%d increments, longest gap %s", total, longest)
}

func waitCounter(t *testing.T, client *redis.Client, key string, atLeast int) {
	t.Helper()
	wait.NoError(t, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
		defer cancel()
		value, err := client.Get(ctx, key).Int()
		if err != nil {
			return err
		}
		if value < atLeast {
			return fmt.Errorf("%s is %d, waiting for %d", key, value, atLeast)
		}
		return nil
	})
}

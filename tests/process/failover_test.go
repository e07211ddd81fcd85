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

// writer is a client that increments its own counter through one node, one operation at a time. It records the last
// acknowledged value and the longest gap between acknowledgements.
type writer struct {
	key        string
	lastAcked  int64
	failures   int
	lastErr    error
	longestGap time.Duration
}

// startCounterLoad runs one writer per key through client until ctx ends. The returned function waits for the writers
// and returns them.
func startCounterLoad(ctx context.Context, client *redis.Client, keys []string) func() []*writer {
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
	lastAckAt := time.Now()
	for ctx.Err() == nil {
		// The operation does not use ctx, so that the last one is still acknowledged when the load ends.
		opCtx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
		value, err := client.Incr(opCtx, w.key).Result()
		cancel()
		if err != nil {
			w.failures++
			w.lastErr = err
			continue
		}
		if value != w.lastAcked+1 {
			w.lastErr = fmt.Errorf("INCR %s answered %d after %d was acknowledged", w.key, value, w.lastAcked)
			w.failures++
		}
		w.lastAcked = value
		now := time.Now()
		w.longestGap = max(w.longestGap, now.Sub(lastAckAt))
		lastAckAt = now
	}
}

// checkWriters checks that no operation failed and that every counter has its last acknowledged value. It returns the
// longest gap of any writer, and the total number of increments.
func checkWriters(t *testing.T, client *redis.Client, writers []*writer) (longestGap time.Duration, total int64) {
	t.Helper()
	for _, w := range writers {
		if w.failures > 0 {
			t.Errorf("%s: %d operations failed or answered wrongly, the last with: %v", w.key, w.failures, w.lastErr)
		}
		ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
		value, err := client.Get(ctx, w.key).Result()
		cancel()
		if err != nil || value != strconv.FormatInt(w.lastAcked, 10) {
			t.Errorf("%s is %q (%v), %d was acknowledged last", w.key, value, err, w.lastAcked)
		}
		longestGap = max(longestGap, w.longestGap)
		total += w.lastAcked
	}
	return longestGap, total
}

func counterKeyNames(n int) []string {
	var keys []string
	for i := range n {
		keys = append(keys, fmt.Sprintf("counter-%d", i))
	}
	return keys
}

// TestKillLeaderUnderLoad kills the node that leads the most groups with -9. Clients of another node must continue,
// and no increment may be lost or applied twice.
func TestKillLeaderUnderLoad(t *testing.T) { endLeaderUnderLoad(t, (*processes.Cluster).Kill) }

// TestTerminateLeaderUnderLoad is like TestKillLeaderUnderLoad, but sends SIGTERM. The node must transfer its
// leaderships and exit with 0.
func TestTerminateLeaderUnderLoad(t *testing.T) { endLeaderUnderLoad(t, (*processes.Cluster).Stop) }

func endLeaderUnderLoad(t *testing.T, stopNode func(c *processes.Cluster, node int)) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	victim := c.BusiestNode()
	client := c.Redis((victim + 1) % 3)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	waitWriters := startCounterLoad(ctx, client, counterKeyNames(16))
	waitCounter(t, client, "counter-0", 200)

	stopNode(c, victim)
	valueAtStop, err := client.Get(t.Context(), "counter-0").Int()
	if err != nil {
		t.Fatal(err)
	}
	waitCounter(t, client, "counter-0", valueAtStop+500)
	stop()
	longestGap, total := checkWriters(t, client, waitWriters())
	t.Logf("%d increments, longest gap %s", total, longestGap)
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

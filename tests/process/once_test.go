//go:build process && long

package process

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestOnceThroughEverything has callers increment counters with ONCE, a million times under make run NAME=load. The callers
// drop one reply in ten, and resend the command to a random node. Meanwhile nodes are killed and shards move. Each
// increment must count exactly once, and get a unique reply.
func TestOnceThroughEverything(t *testing.T) {
	const shards, callers, counters, pipelineLength = 16, 16, 16, 32
	total := soakOrShort[int64](1_000_000, 30_000)
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: shards})
	nodes := []*redis.Client{c.Redis(0), c.Redis(1), c.Redis(2)}
	counterKey := func(i int) string { return fmt.Sprint("counter-", i%counters) }
	ctx, stop := context.WithCancel(t.Context())
	var disturbing, counting sync.WaitGroup
	defer disturbing.Wait()
	defer stop()
	var kills, lastID, resent atomic.Int64
	disturbing.Go(func() { moveRandomly(ctx, c, 200*time.Millisecond, shards, counterKey) })
	disturbing.Go(func() {
		defer kills.Add(1) // lets the callers stop if the test fails in this goroutine
		for pause(ctx, 2*time.Second) {
			killAndRestart(ctx, c)
			t.Logf("kill %d, after %d increments", kills.Add(1), lastID.Load())
		}
	})
	var replies sync.Map // maps {counter, value} to the ID of the increment that returned this value
	began := time.Now()
	for range callers {
		counting.Go(func() {
			// pending maps the ID of each unfinished increment to the reply that was dropped, or to 0.
			pending, lastReplyAt := make(map[int64]int64), time.Now()
			for {
				for len(pending) < pipelineLength && (lastID.Load() < total || kills.Load() == 0) {
					pending[lastID.Add(1)] = 0
				}
				if len(pending) == 0 || t.Failed() {
					return
				}
				pipe, commandsByID := nodes[rand.IntN(3)].Pipeline(), make(map[int64]*redis.Cmd)
				for id := range pending {
					commandsByID[id] = pipe.Do(t.Context(), "ONCE", id, 3600, "INCR", counterKey(int(id)))
				}
				_, execErr := pipe.Exec(t.Context())
				for id, cmd := range commandsByID {
					n, err := cmd.Int64()
					if err == nil && pending[id] != 0 && pending[id] != n {
						t.Errorf("increment %d got the reply %d at first, but %d when it was sent again", id, pending[id], n)
					}
					if err != nil || rand.IntN(10) == 0 {
						pending[id] = max(pending[id], n)
						resent.Add(1)
						continue
					}
					if otherID, isDuplicate := replies.LoadOrStore([2]int64{id % counters, n}, id); isDuplicate {
						t.Errorf("increments %d and %d both got %d", id, otherID, n)
					}
					delete(pending, id)
					lastReplyAt = time.Now()
				}
				if time.Since(lastReplyAt) > wait.Deadline {
					t.Errorf("no reply for %v: %v", wait.Deadline, execErr)
				}
			}
		})
	}
	counting.Wait()
	took := time.Since(began)
	stop()
	disturbing.Wait()
	moves := finishMoves(t, c)
	sum, rdb := int64(0), c.Redis(0)
	for i := range counters {
		n, err := rdb.Get(t.Context(), counterKey(i)).Int64()
		if err != nil {
			t.Fatal(err)
		}
		sum += n
	}
	if sum != lastID.Load() {
		t.Errorf("%d increments were made, the counters hold %d", lastID.Load(), sum)
	}
	t.Logf("%d increments in %v, %d sent again: %d kills, %d moves", sum, took.Round(time.Second), resent.Load(), kills.Load()-1, moves)
}

// TestReceiptsAreInBackups checks that the receipts of ONCE, which store each command's reply, survive a restore into a
// cluster with a different number of shards.
func TestReceiptsAreInBackups(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 1, cluster.Shape{Shards: 4, Replicas: 1})
	dir := filepath.Join(t.TempDir(), "backups")
	sendAll := func(rdb *redis.Client) {
		t.Helper()
		for i := range 50 {
			key := fmt.Sprint("queue", i)
			pushReply, popReply := rdb.Do(t.Context(), "ONCE", "push", 3600, "RPUSH", key, i), rdb.Do(t.Context(), "ONCE", "pop", 3600, "LPOP", key)
			if pushReply.Val() != int64(1) || popReply.Val() != fmt.Sprint(i) {
				t.Fatalf("got %v and %v, want a length of 1 and the pushed element", pushReply, popReply)
			}
			if got := rdb.Do(t.Context(), "ONCE", "count", 3600, "INCR", fmt.Sprint("n", i)); got.Val() != int64(1) {
				t.Fatalf("got %v, want 1", got)
			}
		}
		if n := rdb.DBSize(t.Context()); n.Val() != 50 {
			t.Errorf("got %v, want 50 keys", n)
		}
	}
	sendAll(c.Redis(0))
	runBackup(t, c, "create", dir)
	restored := processes.BootstrapDev(t, 1, cluster.Shape{Shards: 16})
	runBackup(t, restored, "restore", dir, "--temp", t.TempDir())
	sendAll(restored.Redis(0))
}

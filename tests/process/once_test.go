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

// TestOnceThroughEverything: callers increment counters with ONCE, a million times with make load. They drop one reply in ten, and send
// the command again to any node. Meanwhile nodes are killed and shards move. Each increment counts once, and has a reply of its own.
func TestOnceThroughEverything(t *testing.T) {
	const shards, callers, counters, pipelined = 16, 16, 16, 32
	total := sized[int64](1_000_000, 30_000)
	c := processes.Found(t, 3, cluster.Shape{Shards: shards})
	nodes := []*redis.Client{c.Redis(0), c.Redis(1), c.Redis(2)}
	name := func(i int) string { return fmt.Sprint("counter-", i%counters) }
	ctx, stop := context.WithCancel(t.Context())
	var disturbing, counting sync.WaitGroup
	defer disturbing.Wait()
	defer stop()
	var kills, last, repeated atomic.Int64
	disturbing.Go(func() { moveAbout(ctx, c, 200*time.Millisecond, shards, name) })
	disturbing.Go(func() {
		defer kills.Add(1) // so that the callers end if the test has failed here
		for pause(ctx, 2*time.Second) {
			killAndRestart(ctx, c)
			t.Logf("kill %d, after %d increments", kills.Add(1), last.Load())
		}
	})
	var replies sync.Map // of counter and value: the ID
	began := time.Now()
	for range callers {
		counting.Go(func() {
			open, answered := make(map[int64]int64), time.Now() // by ID: a reply that was dropped, or 0
			for {
				for len(open) < pipelined && (last.Load() < total || kills.Load() == 0) {
					open[last.Add(1)] = 0
				}
				if len(open) == 0 || t.Failed() {
					return
				}
				pipe, sent := nodes[rand.IntN(3)].Pipeline(), make(map[int64]*redis.Cmd)
				for id := range open {
					sent[id] = pipe.Do(t.Context(), "ONCE", id, 3600, "INCR", name(int(id)))
				}
				_, failure := pipe.Exec(t.Context())
				for id, cmd := range sent {
					n, err := cmd.Int64()
					if err == nil && open[id] != 0 && open[id] != n {
						t.Errorf("increment %d got %d and then %d", id, open[id], n)
					}
					if err != nil || rand.IntN(10) == 0 {
						open[id] = max(open[id], n)
						repeated.Add(1)
						continue
					}
					if other, twice := replies.LoadOrStore([2]int64{id % counters, n}, id); twice {
						t.Errorf("increments %d and %d both got %d", id, other, n)
					}
					delete(open, id)
					answered = time.Now()
				}
				if time.Since(answered) > wait.Deadline {
					t.Errorf("no reply for %v: %v", wait.Deadline, failure)
				}
			}
		})
	}
	counting.Wait()
	took := time.Since(began)
	stop()
	disturbing.Wait()
	moves := finishMoves(c)
	sum, from := int64(0), c.Redis(0)
	for i := range counters {
		n, err := from.Get(t.Context(), name(i)).Int64()
		if err != nil {
			t.Fatal(err)
		}
		sum += n
	}
	if sum != last.Load() {
		t.Errorf("%d increments were made, the counters hold %d", last.Load(), sum)
	}
	t.Logf("%d increments in %v, %d sent again: %d kills, %d moves", sum, took.Round(time.Second), repeated.Load(), kills.Load()-1, moves)
}

// TestReceiptsAreInBackups, whatever shards the restored cluster has.
func TestReceiptsAreInBackups(t *testing.T) {
	t.Parallel()
	c := processes.Found(t, 1, cluster.Shape{Shards: 4, Replicas: 1})
	dir := filepath.Join(t.TempDir(), "backups")
	send := func(to *redis.Client) {
		t.Helper()
		for i := range 50 {
			key := fmt.Sprint("queue", i)
			pushed, popped := to.Do(t.Context(), "ONCE", "push", 3600, "RPUSH", key, i), to.Do(t.Context(), "ONCE", "pop", 3600, "LPOP", key)
			if pushed.Val() != int64(1) || popped.Val() != fmt.Sprint(i) {
				t.Fatalf("%v, %v", pushed, popped)
			}
			if got := to.Do(t.Context(), "ONCE", "count", 3600, "INCR", fmt.Sprint("n", i)); got.Val() != int64(1) {
				t.Fatal(got)
			}
		}
		if n := to.DBSize(t.Context()); n.Val() != 50 {
			t.Error(n)
		}
	}
	send(c.Redis(0))
	runBackup(t, c, "create", dir)
	to := processes.FoundDev(t, 1, cluster.Shape{Shards: 16})
	runBackup(t, to, "restore", dir, "--temp", t.TempDir())
	send(to.Redis(0))
}

//go:build process && long

package process

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestWorkersThroughFailures has workers block on a list and on a consumer group, through a node that stays up.
// Meanwhile the shards of both keys move, and the node that leads the most groups is killed twice. Each job must reach
// exactly one worker.
func TestWorkersThroughFailures(t *testing.T) {
	const workers, jobs = 20, 300
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	victim := c.BusiestNode()
	other := (victim + 1) % 3
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	pusher := c.Redis(other)
	if err := pusher.XGroupCreateMkStream(ctx, "stream", "g", "$").Err(); err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	deliveries, pushedAt, longestWait := make(map[string]int), make(map[string]time.Time), time.Duration(0)
	recordJob := func(job string) {
		mu.Lock()
		defer mu.Unlock()
		deliveries[job]++
		longestWait = max(longestWait, time.Since(pushedAt[job]))
	}
	var working sync.WaitGroup
	for i := range workers {
		client := redis.NewClient(&redis.Options{Addr: c.RESP(other), MaxRetries: -1, ReadTimeout: -1})
		defer client.Close()
		working.Go(func() {
			for ctx.Err() == nil {
				var job string
				var err error
				if i%2 == 0 {
					var popped []string
					popped, err = client.BLPop(ctx, 0, "list").Result()
					job = fmt.Sprint(popped)
				} else {
					var streams []redis.XStream
					streams, err = client.XReadGroup(ctx, &redis.XReadGroupArgs{Group: "g", Consumer: fmt.Sprint(i), Streams: []string{"stream", ">"}, Count: 1}).Result()
					if err == nil {
						job = fmt.Sprint(streams[0].Messages[0].Values["job"])
					}
				}
				switch {
				case err == nil:
					recordJob(job)
				case ctx.Err() == nil:
					t.Errorf("worker %d: %v", i, err)
				}
			}
		})
	}
	var disturbing, restarting sync.WaitGroup
	defer restarting.Wait()
	disturbing.Go(func() {
		moveRandomly(ctx, c, 300*time.Millisecond, 1024 /* shards */, func(i int) string { return []string{"list", "stream"}[i%2] })
	})
	for n := range jobs {
		if n == jobs/3 || n == jobs*2/3 {
			restarting.Wait()
			c.Kill(victim)
			restarting.Go(func() {
				pause(ctx, time.Second)
				c.Start(victim)
			})
		}
		listJob, streamJob := fmt.Sprint([]string{"list", fmt.Sprint(n)}), fmt.Sprint("entry ", n)
		mu.Lock()
		pushedAt[listJob], pushedAt[streamJob] = time.Now(), time.Now()
		mu.Unlock()
		if err := pusher.RPush(ctx, "list", n).Err(); err != nil {
			t.Fatal(err)
		}
		if err := pusher.XAdd(ctx, &redis.XAddArgs{Stream: "stream", Values: []string{"job", streamJob}}).Err(); err != nil {
			t.Fatal(err)
		}
		pause(ctx, time.Duration(rand.IntN(40))*time.Millisecond)
	}
	wait.NoError(t, func() error {
		mu.Lock()
		defer mu.Unlock()
		if len(deliveries) < 2*jobs {
			return fmt.Errorf("%d of %d jobs have reached a worker", len(deliveries), 2*jobs)
		}
		return nil
	})
	stop()
	disturbing.Wait()
	mu.Lock()
	defer mu.Unlock()
	for job, count := range deliveries {
		if count != 1 {
			t.Errorf("%s reached %d workers, want 1", job, count)
		}
	}
	t.Logf("%d jobs, the longest wait was %s", len(deliveries), longestWait)
}

// Package golang runs Go libraries that are built on Redis, as their users would.
//
// Run it with REDIS=HOST:PORT[,HOST:PORT...] go test
package golang

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redis/redis_rate/v10"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/hibiken/asynq"
	"github.com/redis/go-redis/v9"
)

// address returns the address of server i in $REDIS. It wraps around if there are fewer servers.
func address(i int) string {
	servers := strings.Split(os.Getenv("REDIS"), ",")
	return servers[i%len(servers)]
}

// connect empties the database, and returns two clients that connect to different servers if there are several.
func connect(t *testing.T) (ctx context.Context, first, second *redis.Client) {
	if os.Getenv("REDIS") == "" {
		t.Skip("REDIS is not set")
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	first, second = redis.NewClient(&redis.Options{Addr: address(0)}), redis.NewClient(&redis.Options{Addr: address(1)})
	t.Cleanup(func() { first.Close(); second.Close() })
	must(t, first.FlushDB(ctx).Err())
	return ctx, first, second
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestAsynq(t *testing.T) {
	ctx, _, second := connect(t)
	client := asynq.NewClient(asynq.RedisClientOpt{Addr: address(0)})
	defer client.Close()
	mux := asynq.NewServeMux()
	mux.HandleFunc("letter", func(ctx context.Context, task *asynq.Task) error {
		return second.SAdd(ctx, "letters", task.Payload()).Err()
	})
	mux.HandleFunc("unlucky", func(ctx context.Context, task *asynq.Task) error {
		if n, err := second.Incr(ctx, "attempts").Result(); n < 2 || err != nil {
			return errors.New("not at the first attempt")
		}
		return nil
	})
	mux.HandleFunc("hopeless", func(context.Context, *asynq.Task) error { return errors.New("never") })
	server := asynq.NewServer(asynq.RedisClientOpt{Addr: address(1)}, asynq.Config{
		RetryDelayFunc: func(int, error, *asynq.Task) time.Duration { return time.Second },
	})
	must(t, server.Start(mux))
	defer server.Shutdown()

	for i := range 50 {
		_, err := client.Enqueue(asynq.NewTask("letter", fmt.Append(nil, "reader ", i)))
		must(t, err)
	}
	_, err := client.Enqueue(asynq.NewTask("letter", []byte("Ada")), asynq.ProcessIn(time.Second), asynq.Unique(time.Minute))
	must(t, err)
	if _, err = client.Enqueue(asynq.NewTask("letter", []byte("Ada")), asynq.Unique(time.Minute)); !errors.Is(err, asynq.ErrDuplicateTask) {
		t.Errorf("enqueueing a unique task twice returned %v, want ErrDuplicateTask", err)
	}
	_, err = client.Enqueue(asynq.NewTask("unlucky", nil))
	must(t, err)
	_, err = client.Enqueue(asynq.NewTask("hopeless", nil), asynq.MaxRetry(0))
	must(t, err)

	inspector := asynq.NewInspector(asynq.RedisClientOpt{Addr: address(0)})
	defer inspector.Close()
	for {
		info, err := inspector.GetQueueInfo("default")
		must(t, err)
		if info.Processed == 54 && info.Failed == 2 && info.Archived == 1 && info.Size == 1 {
			break
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			t.Fatalf("the queue is %+v, want 54 processed, 2 failed and 1 archived task", info)
		}
	}
	if n := second.SCard(ctx, "letters").Val(); n != 51 {
		t.Errorf("%d letters were sent, want 51", n)
	}
}

func TestRedsync(t *testing.T) {
	ctx, first, second := connect(t)
	mutex := redsync.New(goredis.NewPool(first)).NewMutex("report")
	other := redsync.New(goredis.NewPool(second)).NewMutex("report", redsync.WithTries(2))
	must(t, mutex.LockContext(ctx))
	if err := other.LockContext(ctx); err == nil {
		t.Error("a second client acquired the mutex while it was held")
	}
	if ok, err := mutex.ExtendContext(ctx); !ok || err != nil {
		t.Errorf("extending the mutex returned %v and error %v, want true", ok, err)
	}
	if ok, err := mutex.UnlockContext(ctx); !ok || err != nil {
		t.Errorf("unlocking the mutex returned %v and error %v, want true", ok, err)
	}
	must(t, other.LockContext(ctx))
}

func TestRedislock(t *testing.T) {
	ctx, first, second := connect(t)
	lock, err := redislock.Obtain(ctx, first, "report", 10*time.Second, nil)
	must(t, err)
	if _, err := redislock.Obtain(ctx, second, "report", time.Second, nil); !errors.Is(err, redislock.ErrNotObtained) {
		t.Errorf("obtaining a held lock returned %v, want ErrNotObtained", err)
	}
	must(t, lock.Refresh(ctx, time.Minute, nil))
	if ttl, err := lock.TTL(ctx); ttl < 50*time.Second || err != nil {
		t.Errorf("the refreshed lock lasts %v (error %v), want about a minute", ttl, err)
	}
	must(t, lock.Release(ctx))
	if err := lock.Release(ctx); !errors.Is(err, redislock.ErrLockNotHeld) {
		t.Errorf("a second release returned %v, want ErrLockNotHeld", err)
	}
}

func TestRate(t *testing.T) {
	ctx, first, second := connect(t)
	limiters := []*redis_rate.Limiter{redis_rate.NewLimiter(first), redis_rate.NewLimiter(second)}
	for i := range 12 {
		got, err := limiters[i%2].Allow(ctx, "ada", redis_rate.PerHour(10))
		must(t, err)
		if want := min(1, max(0, 10-i)); got.Allowed != want || got.Remaining != max(0, 9-i) {
			t.Errorf("request %d got %+v, want only the first 10 requests to be allowed", i, got)
		}
	}
	must(t, limiters[0].Reset(ctx, "ada"))
	got, err := limiters[1].AllowAtMost(ctx, "ada", redis_rate.PerHour(10), 20)
	must(t, err)
	if got.Allowed != 10 {
		t.Errorf("AllowAtMost(20) got %+v, want 10 allowed", got)
	}
}

// TestStreams has two consumers share the messages of a stream. One message is never acknowledged, and is claimed
// later.
func TestStreams(t *testing.T) {
	ctx, first, second := connect(t)
	must(t, first.XGroupCreateMkStream(ctx, "orders", "shop", "0").Err())
	var mu sync.Mutex
	var wg sync.WaitGroup
	readCounts := make(map[string]int)
	for name, c := range map[string]*redis.Client{"ada": first, "bob": second} {
		wg.Go(func() {
			for {
				got, err := c.XReadGroup(ctx, &redis.XReadGroupArgs{Group: "shop", Consumer: name, Streams: []string{"orders", ">"}, Count: 5, Block: 2 * time.Second}).Result()
				if errors.Is(err, redis.Nil) {
					return
				}
				if err != nil {
					t.Error(err)
					return
				}
				for _, m := range got[0].Messages {
					mu.Lock()
					readCounts[m.Values["item"].(string)]++
					mu.Unlock()
					if m.Values["item"] == "7" {
						continue // leave this message pending
					}
					if n, err := c.XAck(ctx, "orders", "shop", m.ID).Result(); n != 1 || err != nil {
						t.Errorf("XACK returned %v and error %v, want 1", n, err)
					}
				}
			}
		})
	}
	for i := range 100 {
		must(t, second.XAdd(ctx, &redis.XAddArgs{Stream: "orders", Values: map[string]any{"item": i}}).Err())
	}
	wg.Wait()
	if len(readCounts) != 100 {
		t.Errorf("%d messages were read, want 100: %v", len(readCounts), readCounts)
	}
	claimed, _, err := first.XAutoClaim(ctx, &redis.XAutoClaimArgs{Stream: "orders", Group: "shop", Consumer: "ada", Start: "0"}).Result()
	if err != nil || len(claimed) != 1 || claimed[0].Values["item"] != "7" {
		t.Errorf("XAUTOCLAIM returned %v and error %v, want only item 7", claimed, err)
	}
	if pending := first.XPending(ctx, "orders", "shop").Val(); pending.Count != 1 || pending.Consumers["ada"] != 1 {
		t.Errorf("XPENDING returned %+v, want one message for ada", pending)
	}
}

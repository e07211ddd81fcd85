package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// A blocking command runs again when its key has changed.
func TestAPopWaitsForAnElement(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		queue := c.List(keyOf(0, "queue"))
		push := func() {
			if _, err := queue.PushRight(ctx, []byte("job")); err != nil {
				t.Error(err)
			}
		}
		f.scriptWatches(func(_ *flotillav1.WatchRequest, stream watchSender) {
			sendParts(stream, watchPart(partBegin, 0, 0, 5))
			wait.For(t, "the key is read again when the watch has begun", func() (hasRun bool) {
				f.withLock(func() { hasRun = len(f.shards[0].responses) == 2 })
				return hasRun
			})
			push()
			sendParts(stream, watchPart(partChanges, 0, 5, 6, 6))
		})
		if got, err := queue.PopLeftWait(ctx); string(got) != "job" || err != nil {
			t.Errorf("popped %q, %v", got, err)
		}
	})
}

func TestHowAWaitEnds(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		key := keyOf(0, "queue")
		beginAndIdle := func(_ *flotillav1.WatchRequest, stream watchSender) {
			sendParts(stream, watchPart(partBegin, 0, 0, 5))
			<-stream.Context().Done()
		}
		f.scriptWatches(beginAndIdle, beginAndIdle, beginAndIdle, beginAndIdle)

		if r, err := c.Do(contextWithTimeout(t, 10*time.Second), "BLPOP", key, 0.05); err != nil || !r.IsNull() {
			t.Errorf("after its timeout: %v, %v", r, err)
		}
		if _, err := c.List(key).PopLeftWait(contextWithTimeout(t, 100*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("after its deadline: %v", err)
		}
		if _, err := c.Stream(key).Read(contextWithTimeout(t, 100*time.Millisecond), "$", 1); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a read after its deadline: %v", err)
		}
		if _, err := c.Set(key).Add(contextWithTimeout(t, 10*time.Second), "x"); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Stream(key).Read(contextWithTimeout(t, 10*time.Second), "$", 1); !errors.Is(err, ErrWrongType) {
			t.Errorf("a key of another type: %v", err)
		}
		time.AfterFunc(50*time.Millisecond, func() { c.Close() })
		if _, err := c.List(keyOf(0, "other")).PopLeftWait(context.Background()); !errors.Is(err, ErrClosed) {
			t.Errorf("when the client is closed: %v", err)
		}
	})
}

// If the context ends just after an element was popped, the element must still be returned.
func TestAWaitThatEndsLosesNoElement(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		queue := c.List("queue")
		for _, newContext := range []func(context.Context) (context.Context, context.CancelFunc){
			context.WithCancel,
			func(ctx context.Context) (context.Context, context.CancelFunc) {
				return context.WithTimeout(ctx, 100*time.Millisecond)
			},
		} {
			if _, err := queue.PushRight(contextWithTimeout(t, 10*time.Second), []byte("job")); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := newContext(context.Background())
			f.withLock(func() {
				f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
					if _, hasDeadline := ctx.Deadline(); !hasDeadline {
						cancel()
					}
					<-ctx.Done()
					return nil, false
				}
			})
			if got, err := queue.PopLeftWait(ctx); string(got) != "job" || err != nil {
				t.Errorf("popped %q, %v", got, err)
			}
			f.withLock(func() { f.intercept = nil })
		}
	})
}

// Each watcher runs its command after each change of the key. So only a few of a pool of workers may watch.
func TestFewRivalsWatch(t *testing.T) {
	const workers = 3 * rivalsMax
	key := keyOf(0, "queue")
	for _, test := range []struct {
		name        string
		call        func(ctx context.Context, c *Client, worker int) (Reply, error)
		wantWatches int
	}{
		{"pops", func(ctx context.Context, c *Client, _ int) (Reply, error) { return c.Do(ctx, "BLPOP", key, 0) }, rivalsMax},
		{"pops of different keys", func(ctx context.Context, c *Client, worker int) (Reply, error) {
			return c.Do(ctx, "BLPOP", keyOf(0, fmt.Sprint("queue", worker%2)), 0)
		}, 2 * rivalsMax},
		{"consumers", func(ctx context.Context, c *Client, worker int) (Reply, error) {
			return c.Do(ctx, "XREADGROUP", "GROUP", "g", worker, "BLOCK", 0, "STREAMS", "stream", ">")
		}, rivalsMax},
		{"readers", func(ctx context.Context, c *Client, _ int) (Reply, error) {
			return c.Do(ctx, "XREAD", "BLOCK", 0, "STREAMS", "stream", 0)
		}, workers},
	} {
		loopback.Virtual(t, func(t *testing.T) {
			c, watches := withIdleWatches(t)
			ctx, cancel := context.WithCancel(t.Context())
			if _, err := c.Do(ctx, "XGROUP", "CREATE", "stream", "g", 0, "MKSTREAM"); err != nil {
				t.Fatal(err)
			}
			var running sync.WaitGroup
			for worker := range workers {
				running.Go(func() {
					if _, err := test.call(ctx, c, worker); !errors.Is(err, context.Canceled) {
						t.Errorf("%s: a call has ended with %v", test.name, err)
					}
				})
			}
			time.Sleep(time.Second)
			if got := int(watches.Load()); got != test.wantWatches {
				t.Errorf("%s: %d calls watch, want %d", test.name, got, test.wantWatches)
			}
			cancel()
			running.Wait()
			if n := len(c.waitPlaces.byCommand); n > 0 {
				t.Errorf("%s: %d commands are left behind", test.name, n)
			}
		})
	}
}

func TestRivalsWithoutAPlace(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c, _ := withIdleWatches(t)
		key := keyOf(0, "queue")
		watchersCtx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		for range rivalsMax {
			running.Go(func() { c.Do(watchersCtx, "BLPOP", key, 3) })
		}
		time.Sleep(time.Second)
		if _, err := c.Do(contextWithTimeout(t, time.Second/2), "BLPOP", key, 3); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("after its deadline: %v", err)
		}
		running.Go(func() {
			if r, err := c.Do(t.Context(), "BLPOP", key, 3); err != nil || r.IsNull() {
				t.Errorf("after the watchers have left: %v, %v", r, err)
			}
		})
		time.Sleep(time.Second / 2)
		// The watchers do not hear of this element.
		if _, err := c.List(key).PushRight(t.Context(), []byte("job")); err != nil {
			t.Error(err)
		}
		cancel()
		running.Wait()
	})
}

// withIdleWatches returns a client whose watches begin, and report no change. It counts them.
func withIdleWatches(t *testing.T) (*Client, *atomic.Int64) {
	f, watches := newFakeCluster(t, 1), new(atomic.Int64)
	f.withLock(func() {
		f.watch = func(_ uint64, q *flotillav1.WatchRequest, stream watchSender) error {
			watches.Add(1)
			sendParts(stream, watchPart(partBegin, q.Shards[0].Shard, 0, 5))
			<-stream.Context().Done()
			return nil
		}
	})
	return f.client(Options{}), watches
}

package client

import (
	"context"
	"errors"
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

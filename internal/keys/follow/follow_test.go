package follow

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// watchCounts counts the watches that a Follower has opened, still has open, and
// has seen fail.
type watchCounts struct {
	opened, open, failed atomic.Int32
	fail                 chan error
}

func inBubble(t *testing.T, test func(*testing.T, *Follower, *watchCounts)) {
	bubble.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		w := &watchCounts{fail: make(chan error)}
		watch := func(ctx context.Context, begun func()) error {
			w.opened.Add(1)
			w.open.Add(1)
			defer w.open.Add(-1)
			begun()
			select {
			case err := <-w.fail:
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		failed := func(error) { w.failed.Add(1) }
		test(t, New(ctx, &running, Options{Watch: watch, Failed: failed, Pause: time.Second, Linger: time.Minute}), w)
	})
}

func (w *watchCounts) expectAfter(t *testing.T, d time.Duration, opened, open, failed int32) {
	t.Helper()
	time.Sleep(d)
	synctest.Wait()
	got, want := [...]int32{w.opened.Load(), w.open.Load(), w.failed.Load()}, [...]int32{opened, open, failed}
	if got != want {
		t.Fatalf("opened, open and failed watches: %d, want %d", got, want)
	}
}

func TestUsersShareAWatchThatLingers(t *testing.T) {
	inBubble(t, func(t *testing.T, f *Follower, w *watchCounts) {
		w.expectAfter(t, time.Hour, 0, 0, 0)
		f.Join()
		f.Join()
		<-f.Begun()
		f.Leave()
		w.expectAfter(t, time.Hour, 1, 1, 0)
		f.Leave()
		w.expectAfter(t, 59*time.Second, 1, 1, 0)
		f.Join()
		w.expectAfter(t, time.Hour, 1, 1, 0)
		f.Leave()
		w.expectAfter(t, time.Minute, 1, 0, 0)
		f.Join()
		<-f.Begun()
		w.expectAfter(t, 0, 2, 1, 0)
	})
}

func TestAFailedWatchIsOpenedAgain(t *testing.T) {
	inBubble(t, func(t *testing.T, f *Follower, w *watchCounts) {
		f.Join()
		w.fail <- errors.New("no quorum")
		w.expectAfter(t, time.Second-1, 1, 0, 1)
		w.expectAfter(t, 1, 2, 1, 1)
	})
}

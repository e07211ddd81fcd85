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
	openedCount, openCount, failedCount atomic.Int32
	// A send on fail makes the open watch fail.
	fail chan error
}

func inBubble(t *testing.T, test func(*testing.T, *Follower, *watchCounts)) {
	bubble.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		var goroutines sync.WaitGroup
		defer goroutines.Wait()
		defer stop()
		w := &watchCounts{fail: make(chan error)}
		watch := func(ctx context.Context, onEstablished func()) error {
			w.openedCount.Add(1)
			w.openCount.Add(1)
			defer w.openCount.Add(-1)
			onEstablished()
			select {
			case err := <-w.fail:
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		onFailure := func(error) { w.failedCount.Add(1) }
		test(t, New(ctx, &goroutines, Options{Watch: watch, OnFailure: onFailure, RetryDelay: time.Second, Linger: time.Minute}), w)
	})
}

// expectAfter waits for d, and then checks how many watches were opened, are still open, and have failed.
func (w *watchCounts) expectAfter(t *testing.T, d time.Duration, wantOpened, wantOpen, wantFailed int32) {
	t.Helper()
	time.Sleep(d)
	synctest.Wait()
	got, want := [...]int32{w.openedCount.Load(), w.openCount.Load(), w.failedCount.Load()}, [...]int32{wantOpened, wantOpen, wantFailed}
	if got != want {
		t.Fatalf("opened, open and failed watches: %d, want %d", got, want)
	}
}

func TestUsersShareAWatchThatLingers(t *testing.T) {
	inBubble(t, func(t *testing.T, f *Follower, w *watchCounts) {
		w.expectAfter(t, time.Hour, 0, 0, 0)
		f.Join()
		f.Join()
		<-f.Established()
		f.Leave()
		w.expectAfter(t, time.Hour, 1, 1, 0)
		f.Leave()
		w.expectAfter(t, 59*time.Second, 1, 1, 0)
		f.Join()
		w.expectAfter(t, time.Hour, 1, 1, 0)
		f.Leave()
		w.expectAfter(t, time.Minute, 1, 0, 0)
		f.Join()
		<-f.Established()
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

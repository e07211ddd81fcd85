package admit

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

func TestAThrottleSharesItsRateEvenly(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		g := New(Options{Budget: Budget{Bytes: BytesTested}})
		defer g.Close()
		var rate atomic.Int64
		rate.Store(1_000_000)
		throttle := &Throttle{Rate: rate.Load}
		ctx, cancel := context.WithCancel(t.Context())
		var writers sync.WaitGroup
		passedBytes := map[string]*atomic.Int64{"crowd": {}, "pair": {}}
		for user, connections := range map[string]int{"crowd": 20, "pair": 2} {
			for range connections {
				o := g.Connect(GRPC, "client:1", func() {})
				o.SetUser(user)
				writers.Go(func() {
					err := o.Pass(ctx, throttle, 1000)
					for ; err == nil; err = o.Pass(ctx, throttle, 1000) {
						passedBytes[user].Add(1000)
					}
					if !errors.Is(err, ErrBusy) {
						t.Errorf("the wait has ended with %v, want ErrBusy", err)
					}
				})
			}
		}
		for _, limit := range []int64{1_000_000, 200_000, 2_000_000} {
			rate.Store(limit)
			time.Sleep(time.Second / 2)
			for user, bytes := range passedBytes {
				if got := bytes.Swap(0); got < limit/4*9/10 || got > limit/4*11/10 {
					t.Errorf("at %d bytes a second, the user %q has written %d bytes in half a second, want half of the total", limit, user, got)
				}
			}
		}
		cancel()
		writers.Wait()
		if n := len(throttle.window.flows); n > 0 {
			t.Errorf("the throttle still remembers %d connections, want none", n)
		}
	})
}

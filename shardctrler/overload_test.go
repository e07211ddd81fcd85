package shardctrler

import (
	"context"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestAReportIsAwaitedWhileItsNodeIsHeard(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for heardFor, want := range map[time.Duration]time.Duration{
			0: statusTimeout, 1200 * time.Millisecond: 3 * statusTimeout, time.Hour: busyTimeout,
		} {
			began := time.Now()
			ctx, cancel := reportContext(t.Context(), func() bool { return time.Since(began) < heardFor })
			<-ctx.Done()
			cancel()
			if took := time.Since(began); took != want {
				t.Errorf("a node that is heard for %v gets %v, want %v", heardFor, took, want)
			}
		}
		callerCtx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		ctx, cancel := reportContext(callerCtx, func() bool { return true })
		defer cancel()
		began := time.Now()
		<-ctx.Done()
		if time.Since(began) != 1500*time.Millisecond {
			t.Errorf("the report got %v of the caller's 3 s, want half", time.Since(began))
		}
	})
}

func TestAttemptsAtASlowNodeGetMoreTime(t *testing.T) {
	var a sendState
	now := time.Unix(1_000, 0)
	// checkNextTimeout makes an attempt from node 1 at node 2, which needs the given duration unless it times out first.
	// It then checks the timeout of the next attempt.
	checkNextTimeout := func(what string, duration time.Duration, alive bool, want time.Duration) {
		t.Helper()
		now = now.Add(min(duration, a.begin(now, 2, nil).Timeout))
		a.adjustTimeout(TurnInput{Now: now, Self: 1, Alive: func(raft.NodeID) bool { return alive }})
		if got := a.begin(now, 2, nil).Timeout; got != want {
			t.Errorf("after %s the next attempt gets %v, want %v", what, got, want)
		}
	}
	checkNextTimeout("a timeout", time.Hour, true /* alive */, 4*time.Second)
	checkNextTimeout("a slow answer", 3*time.Second, true /* alive */, 4*time.Second)
	checkNextTimeout("a second timeout", time.Hour, true /* alive */, 8*time.Second)
	checkNextTimeout("a third", time.Hour, true /* alive */, 16*time.Second)
	checkNextTimeout("a fourth", time.Hour, true /* alive */, 16*time.Second)
	checkNextTimeout("a quick answer", time.Millisecond, true /* alive */, 2*time.Second)
	checkNextTimeout("a timeout at a dead node", time.Hour, false /* alive */, 2*time.Second)
}

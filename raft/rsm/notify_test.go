package rsm

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestWatchSeesTheLatestState(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3)
		var seenCount atomic.Int64
		watchResult := make(chan error, 1)
		ctx := w.timeout(time.Minute)
		go func() {
			watchResult <- w.groupAt(3).Watch(ctx, func(v *View) error {
				seenCount.Store(int64(count(v, "k")))
				return nil
			})
		}()
		wait.For(t, "the first call", func() bool { return seenCount.Load() == 1 })
		w.wantAdd(1, 2)
		wait.For(t, "the change", func() bool { return seenCount.Load() == 2 })
		wait.For(t, "the group sleeps", func() bool { return w.node(2).Stats().Awake == 0 })
		w.kill(2)
		w.wantAdd(1, 3)
		wait.For(t, "the change that the next leader commits", func() bool { return seenCount.Load() == 3 })
		wantError(t, w.groupAt(1).Watch(ctx, func(*View) error { return errRefused }), "", errRefused)
		w.must(w.groupAt(1).Delete(ctx))
		wantError(t, <-watchResult, "", ErrDeleted)
	})
}

func TestAJobFollowsTheLeadership(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3)
		var running [4]atomic.Bool // The index is the node ID. Node 2 is the preferred leader.
		results := make(chan error, 3)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for _, node := range w.founders {
			go func() {
				results <- w.groupAt(node).WhileLeader(ctx, func(ctx context.Context) error {
					running[node].Store(true)
					defer running[node].Store(false)
					<-ctx.Done()
					return ctx.Err()
				})
			}()
		}
		runsOnlyAtNode2 := func() bool { return running[2].Load() && !running[1].Load() && !running[3].Load() }
		wait.For(t, "the job runs at the leader", runsOnlyAtNode2)
		wait.For(t, "the group sleeps", func() bool { return w.node(2).Stats().Awake == 0 })
		w.isolate(2)
		wait.For(t, "the job has moved", func() bool { return !running[2].Load() && running[1].Load() != running[3].Load() })
		w.net.HealAll()
		wait.For(t, "the job is back", runsOnlyAtNode2)
		wantError(t, w.groupAt(2).WhileLeader(ctx, func(context.Context) error { return errRefused }), "", errRefused)
		w.must(w.node(2).Close())
		wantError(t, <-results, "", ErrClosed)
		cancel()
		wantError(t, errors.Join(<-results, <-results), "", context.Canceled)
	})
}

func TestStatusAndStatsShowLostNodes(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.startAndAddOne(1, 2, 3)
		if s := w.node(2).Stats(); s.Leaders != 1 || s.CommandsProposed == 0 || s.LogBytes == 0 || s.Degraded+s.Unavailable > 0 {
			t.Errorf("a healthy group has the statistics %+v", s)
		}
		w.kill(3)
		w.wantAdd(2, 2)
		wait.For(t, "the group is degraded", func() bool { return w.node(2).Stats().Degraded == 1 })
		if s := w.groupAt(2).Status(); !slices.Equal(s.Unreachable, []raft.NodeID{3}) || s.Behind[3] != 1 || s.Behind[1] != 0 {
			t.Errorf("without node 3 the status is %+v", s)
		}
		w.kill(1)
		wait.For(t, "the group is unavailable", func() bool { return w.node(2).Stats().Unavailable == 1 })
	})
}

package goal

import (
	"context"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

const (
	// A dry run can take seconds of the leader's time. So a wait asks for one only after a time without progress:
	// dryRunIdle if nothing is being copied, and otherwise dryRunBusy.
	dryRunIdle = 5 * time.Second
	dryRunBusy = time.Minute
	// dryRunBackoffMax limits the time between dry runs that fail.
	dryRunBackoffMax = 30 * time.Minute
)

// scout asks the planner whether it will reach a goal.
type scout struct {
	// deadEnd is the last result. checkedAt is the time of that check, or of the last progress.
	deadEnd   string
	checkedAt time.Time
	// dryRunTook is how long the last dry run took, if it succeeded.
	dryRunTook time.Duration
	// After a dry run has failed, there is none until retryAt. The field backoff has the length of that wait.
	backoff time.Duration
	retryAt time.Time
}

// reset forgets the last result, and puts off the next check.
func (s *scout) reset(now time.Time) { s.deadEnd, s.checkedAt = "", now }

func (s *scout) isDue(f Facts, now time.Time) bool {
	copying := f.Status.GetProgress()
	isBusy := copying != nil && !copying.Paused && copying.IdleMs < dryRunIdle.Milliseconds()
	if isBusy && s.deadEnd == "" {
		return now.Sub(s.checkedAt) >= dryRunBusy
	}
	return now.Sub(s.checkedAt) >= max(dryRunIdle, 2*s.dryRunTook)
}

// noteDryRun records how a dry run has ended. In a very large cluster each one times out, so the waits between them grow.
func (s *scout) noteDryRun(began, now time.Time, err error) {
	s.dryRunTook = 0
	if err == nil {
		s.dryRunTook, s.backoff = now.Sub(began), 0
		return
	}
	s.backoff = min(max(2*s.backoff, 2*dryRunIdle), dryRunBackoffMax)
	s.retryAt = now.Add(s.backoff)
}

// check renews the field deadEnd. Without a dry run it relies on the queue, which is cheap, but shows a dead end only
// when all other work has ended. A call that fails proves nothing.
func (s *scout) check(ctx context.Context, cluster *admin.Client, goal Goal, f Facts) {
	var forecast *flotillav1.Foresight
	if began := time.Now(); !began.Before(s.retryAt) {
		response, err := admin.Call(ctx, cluster, flotillav1.ClusterClient.ChangeCluster, &flotillav1.ChangeClusterRequest{DryRun: true})
		s.noteDryRun(began, time.Now(), err)
		forecast = response.GetForesight()
	}
	s.reset(time.Now())
	if forecast == nil {
		queue, _ := cluster.Copies(ctx, &flotillav1.ListCopiesRequest{Limit: 1})
		s.deadEnd = blockedQueue(queue)
		return
	}
	// The forecast lists differences from the state at its time. If that is newer than the facts, it cannot be added to them.
	if m, err := cluster.Map(ctx); err == nil && m.Revision == f.Map.Revision {
		s.deadEnd = goal.deadEnd(f, forecast)
	}
}

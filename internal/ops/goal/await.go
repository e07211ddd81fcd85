package goal

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

const (
	// Patience is how long an obstacle may last before a wait fails. It outlasts elections and the restart of a node.
	Patience = 30 * time.Second
	// OutageMax is how long a wait keeps asking a cluster that does not respond. It is long enough for the restart of a
	// node and for several elections.
	OutageMax = 2 * time.Minute
	pollEvery = 250 * time.Millisecond
	// A dry run can take seconds of the leader's time. So a wait asks for one only after a time without progress:
	// dryRunIdle if nothing is being copied, and otherwise dryRunBusy.
	dryRunIdle = 5 * time.Second
	dryRunBusy = time.Minute
)

// View shows how a wait goes.
type View interface {
	// Update is called after each poll. The status is nil if the user may not see it.
	Update(p Progress, status *flotillav1.ClusterStatus)
	// Note is called when something begins to hold the goal up.
	Note(text string)
}

// Await waits until the goal is reached, and returns a text that says so. Otherwise its error says why not.
func Await(ctx context.Context, cluster *admin.Client, goal Goal, view View) (string, error) {
	w := wait{cluster: cluster, goal: goal, view: view, respondedAt: time.Now(), checkedAt: time.Now()}
	w.progress.Text = "the cluster has not responded"
	for {
		f, err := w.read(ctx)
		switch {
		case err == nil:
			w.respondedAt = time.Now()
			if isReached, err := w.judge(ctx, f); isReached || err != nil {
				return w.progress.Text, err
			}
		case admin.IsDenied(err):
			return "", fmt.Errorf("the order is recorded, but waiting for it is not allowed: %w", err)
		case time.Since(w.respondedAt) >= OutageMax:
			return "", fmt.Errorf("stopped waiting after %v without a response, but the order stands: %w", OutageMax, err)
		}
		if tick.Sleep(ctx, pollEvery) != nil {
			return "", fmt.Errorf("stopped waiting, but the order stands: %s", w.describe())
		}
	}
}

// wait is the state of one call of Await.
type wait struct {
	cluster *admin.Client
	goal    Goal
	view    View

	respondedAt time.Time
	// progress is that of the last poll. Its field Left last changed at advancedAt.
	progress   Progress
	advancedAt time.Time
	// isStatusDenied and isDryRunDenied are true once the user was refused these calls, which are then not repeated.
	isStatusDenied, isDryRunDenied bool
	// firstStatus is the first status of the wait.
	firstStatus *flotillav1.ClusterStatus
	// deadEnd is the result of the last dry run. checkedAt is the time of that run, or of the last progress.
	deadEnd   string
	checkedAt time.Time
	// hindrance is the present one. If it is an obstacle, there has been one at each poll since blockedAt.
	hindrance hindrance
	blockedAt time.Time
}

func (w *wait) read(ctx context.Context) (f Facts, err error) {
	if w.goal.reads.config {
		if f.Config, err = admin.Call(ctx, w.cluster, flotillav1.ClusterClient.GetConfig, new(flotillav1.GetConfigRequest)); err != nil {
			return f, err
		}
	}
	if f.Map, err = w.cluster.Map(ctx); err != nil {
		return f, err
	}
	if w.goal.reads.config {
		list, err := admin.Call(ctx, w.cluster, flotillav1.ClusterClient.ListMoves, &flotillav1.ListMovesRequest{Active: true, Brief: true})
		if err != nil {
			return f, err
		}
		f.Moves = list.Moves
	}
	if w.isStatusDenied {
		return f, nil
	}
	f.Status, err = w.cluster.Status(ctx, w.goal.reads.shards)
	if admin.IsDenied(err) && !w.goal.reads.status {
		w.isStatusDenied = true
		return f, nil
	}
	if w.firstStatus == nil {
		w.firstStatus = f.Status
	}
	cancellation := f.Status.GetHolds().GetCancellation()
	f.IsCancelled = cancellation != nil && !proto.Equal(cancellation, w.firstStatus.GetHolds().GetCancellation())
	return f, err
}

// judge reports whether the goal is reached. It returns an error if the wait must fail.
func (w *wait) judge(ctx context.Context, f Facts) (isReached bool, err error) {
	p := w.goal.check(f)
	if p.Undone != "" {
		return false, fmt.Errorf("the order was undone: %s", p.Undone)
	}
	if p.Left != w.progress.Left {
		w.deadEnd, w.checkedAt, w.blockedAt, w.advancedAt = "", time.Now(), time.Now(), time.Now()
	}
	if w.progress = p; p.Left == 0 {
		return true, nil
	}
	w.view.Update(p, f.Status)
	w.lookAhead(ctx, f)
	next := w.goal.hindrance(f, p, w.deadEnd)
	if w.hindrance.text == "" || w.hindrance.endsByItself {
		w.blockedAt = time.Now()
	}
	if next.text != "" && next.text != w.hindrance.text {
		w.view.Note(next.text)
	}
	w.hindrance = next
	if next.text != "" && !next.endsByItself && time.Since(w.blockedAt) >= Patience {
		return false, fmt.Errorf("the goal cannot be reached now, but the order stands: %s", w.describe())
	}
	return false, nil
}

// lookAhead renews the field deadEnd if a dry run is due. A dry run that fails proves nothing. Work that copies nothing
// has no dry run, and a time limit instead.
func (w *wait) lookAhead(ctx context.Context, f Facts) {
	copying := f.Status.GetProgress()
	isBusy := copying != nil && !copying.Paused && copying.IdleMs < dryRunIdle.Milliseconds()
	every := dryRunIdle
	if isBusy && w.deadEnd == "" {
		every = dryRunBusy
	}
	if w.goal.work == noCopies {
		if time.Since(w.advancedAt) >= standstillMax {
			w.deadEnd = fmt.Sprintf("nothing has changed for %v; see flotilla status", standstillMax)
		}
		return
	}
	if w.goal.paused(f).text != "" {
		w.deadEnd = ""
		return
	}
	if w.isDryRunDenied || time.Since(w.checkedAt) < every {
		return
	}
	response, err := admin.Call(ctx, w.cluster, flotillav1.ClusterClient.ChangeCluster, &flotillav1.ChangeClusterRequest{DryRun: true})
	w.isDryRunDenied, w.checkedAt = admin.IsDenied(err), time.Now()
	// The forecast lists differences from the state at its time. If that is newer than the facts, it cannot be added to them.
	if m, err := w.cluster.Map(ctx); err == nil && m.Revision == f.Map.Revision {
		w.deadEnd = w.goal.deadEnd(f, response.GetForesight())
	} else {
		w.deadEnd = ""
	}
}

// describe says what is left, and what holds it up.
func (w *wait) describe() string {
	if w.hindrance.text == "" {
		return w.progress.Text
	}
	return w.progress.Text + ", and " + w.hindrance.text
}

package goal

import (
	"cmp"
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
	// queuePollEvery applies to goals that read the queue of copies (shard moves and new replicas), which is costly.
	queuePollEvery = time.Second
)

// View shows how a wait goes.
type View interface {
	// Update is called after each poll. The status is nil if the user may not see it.
	Update(p Progress, status *flotillav1.ClusterStatus)
	// Note is called when something new holds the goal up. A short loss of a leader does not count.
	Note(text string)
}

// Await implements --wait: it polls the cluster until the goal of an operator's command (the order) is reached, and returns
// a text that says so. It fails if the order is undone, for example by a later one, or if an obstacle lasts for Patience. A
// blocker is anything that delays the goal. It is an obstacle unless it ends by itself, as a timed pause does.
func Await(ctx context.Context, cluster *admin.Client, goal Goal, view View) (string, error) {
	w := wait{cluster: cluster, goal: goal, view: view, respondedAt: time.Now()}
	w.progress.Text = "the cluster has not responded"
	interval := pollEvery
	if goal.needs.queue {
		interval = queuePollEvery
	}
	for {
		f, err := w.read(ctx)
		switch {
		case err == nil:
			if isReached, err := w.judge(ctx, f); isReached || err != nil {
				return w.progress.Text, err
			}
			w.respondedAt = time.Now()
		case admin.IsDenied(err):
			return "", fmt.Errorf("the order is recorded, but waiting for it is not allowed: %w", err)
		case time.Since(w.respondedAt) >= OutageMax:
			return "", fmt.Errorf("stopped waiting after %v without a response, but the order stands: %w", OutageMax, err)
		default:
			// Nothing shows that an obstacle lasts during an outage.
			w.blockedAt = time.Now()
			w.noteFilter.missPoll()
		}
		if tick.Sleep(ctx, interval) != nil {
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
	// progress is that of the last poll. At advancedAt its field Left last changed, or the wait was for a copy or a node.
	progress   Progress
	advancedAt time.Time
	// isStatusDenied is true once the user was refused that call, which is then not repeated.
	isStatusDenied bool
	// firstStatus is the first status of the wait.
	firstStatus *flotillav1.ClusterStatus
	absences    absences
	deadEnds    deadEndFinder
	noteFilter  noteFilter
	// blocker is the present one. If it is an obstacle, there has been one at each poll since blockedAt.
	blocker   blocker
	blockedAt time.Time
}

func (w *wait) read(ctx context.Context) (f Facts, err error) {
	if w.goal.needs.config {
		if f.Config, err = admin.Call(ctx, w.cluster, flotillav1.ClusterClient.GetConfig, new(flotillav1.GetConfigRequest)); err != nil {
			return f, err
		}
	}
	if f.Map, err = w.cluster.Map(ctx); err != nil {
		return f, err
	}
	if w.goal.needs.config {
		list, err := admin.Call(ctx, w.cluster, flotillav1.ClusterClient.ListMoves, &flotillav1.ListMovesRequest{Active: true, Brief: true})
		if err != nil {
			return f, err
		}
		f.Moves = list.Moves
	}
	if w.goal.needs.queue {
		// Only the counts of the copies are needed.
		if f.Queue, err = w.cluster.Copies(ctx, &flotillav1.ListCopiesRequest{Confirm: true, Limit: 1}); err != nil {
			return f, err
		}
	}
	// The settings come after the queue, which also looks balanced once balancing has been turned off.
	if w.goal.needs.settings {
		if f.Settings, err = w.readSettings(ctx); err != nil {
			return f, err
		}
	}
	if !w.isStatusDenied {
		f.Status, err = w.cluster.Status(ctx, w.goal.needs.shards)
		w.isStatusDenied = admin.IsDenied(err) && !w.goal.needs.status
		if err != nil && !w.isStatusDenied {
			return f, err
		}
	}
	w.firstStatus = cmp.Or(w.firstStatus, f.Status)
	cancellation := f.Status.GetHolds().GetCancellation()
	f.IsCancelled = cancellation != nil && !proto.Equal(cancellation, w.firstStatus.GetHolds().GetCancellation())
	f.Awaited = w.absences.update(f, time.Now())
	if len(w.absences.since) > 0 && w.absences.replaceAfter == 0 && !w.isStatusDenied {
		// If this call fails, the default applies until the next poll.
		settings, _ := w.readSettings(ctx)
		w.absences.replaceAfter, _ = time.ParseDuration(settingValue(settings, "replace-after"))
		f.Awaited = w.absences.update(f, time.Now())
	}
	return f, nil
}

func (w *wait) readSettings(ctx context.Context) (*flotillav1.ClusterSettings, error) {
	return admin.CallSettings(ctx, w.cluster, flotillav1.SettingsClient.GetSettings, new(flotillav1.GetSettingsRequest))
}

// judge reports whether the goal is reached. It returns an error if the wait must fail.
func (w *wait) judge(ctx context.Context, f Facts) (isReached bool, err error) {
	now, p := time.Now(), w.goal.check(f)
	if p.Undone != "" {
		return false, fmt.Errorf("the order was undone: %s", p.Undone)
	}
	if p.Left != w.progress.Left {
		w.deadEnds.reset(now)
		w.blockedAt, w.advancedAt = now, now
	}
	if w.progress = p; p.Left == 0 {
		return true, nil
	}
	w.view.Update(p, f.Status)
	next := w.goal.blocker(f, p, w.deadEnd(ctx, f, now))
	if w.blocker.text == "" || w.blocker.endsByItself {
		w.blockedAt = now
	}
	if w.noteFilter.isDue(next, now) {
		w.view.Note(next.text)
	}
	w.blocker = next
	if next.text != "" && !next.endsByItself && now.Sub(w.blockedAt) >= Patience {
		return false, fmt.Errorf("the goal cannot be reached now, but the order stands: %s", w.describe())
	}
	return false, nil
}

// deadEnd says why the planner will not reach the goal, or returns "" if nothing shows that. A dry run of the planner
// covers only work that copies data. Other work counts as stuck after standstillMax without a change.
func (w *wait) deadEnd(ctx context.Context, f Facts, now time.Time) string {
	kind := w.goal.copiesLeft(w.progress)
	if kind != noCopies || f.Awaited != "" {
		w.advancedAt = now
	}
	switch {
	case now.Sub(w.advancedAt) >= standstillMax:
		return fmt.Sprintf("nothing has changed for %v; see flotilla status", standstillMax)
	case w.goal.needs.queue:
		return blockedQueue(f.Queue)
	case kind == noCopies || w.goal.paused(f, w.progress).text != "":
		w.deadEnds.reset(now)
	case w.deadEnds.isDue(f, now):
		w.deadEnds.check(ctx, w.cluster, w.goal, f)
	}
	return w.deadEnds.deadEnd
}

// describe says what is left, and what holds it up.
func (w *wait) describe() string {
	if w.blocker.text == "" {
		return w.progress.Text
	}
	return w.progress.Text + ", and " + w.blocker.text
}

package partitions

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// pollEvery is the interval at which a wait reads the set.
const pollEvery = 250 * time.Millisecond

// progress says how far a service's workers are from following a wish: an operator's drain of a worker, or pin of a
// partition.
type progress struct {
	// left is 0 when they have followed it.
	left int
	text string
	// obstacle says what holds them up, if anything.
	obstacle string
}

// wait implements --wait for flotilla partitions drain and move. It polls until the workers have followed the wish, and
// gives up if an obstacle lasts for goal.Patience.
type wait struct {
	set *Set
	// worker is the one whose lease is checked. The table shows the death of others as long as this one runs.
	worker string
	// check returns an error if the wish can no longer be fulfilled.
	check func(*view) (progress, error)
	// pause passes the time between two polls. An error ends the wait.
	pause func(context.Context) error

	last progress
	// leastLeft is the lowest progress.left so far. So a partition that moves away, fails and returns is no progress.
	leastLeft int
	// unhinderedAt is when there was last progress, or no obstacle.
	unhinderedAt time.Time
}

func (s *Set) newWait(worker string, check func(*view) (progress, error)) *wait {
	return &wait{
		set: s, worker: worker, check: check, pause: func(ctx context.Context) error { return tick.Sleep(ctx, pollEvery) },
		last: progress{text: "the cluster has not responded"}, leastLeft: math.MaxInt,
	}
}

func (w *wait) run(ctx context.Context, out goal.View) (string, error) {
	for respondedAt := time.Now(); ; {
		v, err := w.set.read(ctx, func(name string) bool { return name == w.worker })
		switch {
		case err == nil:
			if err := w.judge(v, out); err != nil || w.last.left == 0 {
				return w.last.text, err
			}
			respondedAt = time.Now()
		case errors.Is(err, errNoSet), errors.Is(err, client.ErrDenied):
			return "", fmt.Errorf("the order was recorded, but waiting for it has failed: %w", err)
		case time.Since(respondedAt) >= goal.OutageMax:
			// The error is not wrapped, because callers replace that of an outage by their advice.
			return "", fmt.Errorf("stopped waiting after %v without reading the set, but the order stands: %v", goal.OutageMax, err)
		default:
			w.unhinderedAt = time.Now()
		}
		if err := w.pause(ctx); ctx.Err() != nil {
			return "", fmt.Errorf("stopped waiting, but the order stands: %s", w.describe())
		} else if err != nil {
			return "", err
		}
	}
}

// judge records and shows the progress in a view. An error ends the wait.
func (w *wait) judge(v *view, out goal.View) error {
	p, err := w.check(v)
	if err != nil {
		return cmp.Or(v.wishesError(), err)
	}
	if p.obstacle != "" && p.obstacle != w.last.obstacle {
		out.Note(p.obstacle)
	}
	if p.obstacle == "" || w.last.obstacle == "" || p.left < w.leastLeft {
		w.unhinderedAt = v.now
	}
	w.last, w.leastLeft = p, min(w.leastLeft, p.left)
	if v.now.Sub(w.unhinderedAt) >= goal.Patience {
		return fmt.Errorf("the goal cannot be reached now, but the order stands: %s", w.describe())
	}
	if p.left > 0 {
		out.Update(goal.Progress{Left: p.left, Text: p.text}, nil)
	}
	return nil
}

func (w *wait) describe() string {
	if w.last.obstacle == "" {
		return w.last.text
	}
	return w.last.text + "; " + w.last.obstacle
}

func (v *view) drainProgress(name string) (progress, error) {
	switch w := v.byName[name]; {
	case !slices.Contains(v.Wishes.Drained, name):
		return progress{}, fmt.Errorf("the order was undone: worker %q is no longer drained", name)
	case w == nil:
		return progress{text: fmt.Sprintf("worker %q is not in the set, and stays drained if it returns", name)}, nil
	case w.held == 0:
		return progress{text: fmt.Sprintf("worker %q has no partitions", name)}, nil
	default:
		text := fmt.Sprintf("worker %q has %s left", name, phrase.Count(w.held, "partition"))
		return progress{left: w.held, text: text, obstacle: v.drainObstacle(w)}, nil
	}
}

// move tracks a partition that flotilla partitions move has pinned to a worker, until it is open there.
type move struct {
	id     int
	worker string
	// number is that of the pin, and process that of the worker when the pin was written.
	number  uint64
	process plan.ProcessID
	// reports has each report of the worker from before the pin on. Polls would miss a failure, because the planner takes
	// the partition away within milliseconds, and the error goes with it.
	reports *client.Watcher
	// hasOldFailure is true as long as the worker reports a failure from before the pin. The worker tries again by itself.
	hasOldFailure bool
}

func (m *move) progress(v *view) (progress, error) {
	w := v.byName[m.worker]
	switch {
	case v.Wishes.Pins[m.id].Worker != m.worker || !v.has(m.id):
		return progress{}, fmt.Errorf("the order was undone: partition %d is no longer pinned to worker %q", m.id, m.worker)
	case w == nil || (w.report.Process != 0 && w.report.Process != m.process):
		return progress{}, m.failure(fmt.Sprintf("the worker has ended, and the partition is %s", v.describePartition(m.id).State))
	}
	p := v.describePartition(m.id)
	if p.State == Open && p.Worker == m.worker {
		return progress{text: fmt.Sprintf("partition %d is open at worker %q", m.id, m.worker)}, nil
	}
	text := fmt.Sprintf("partition %d is still %s", m.id, p.State)
	if p.State == Moving {
		text += fmt.Sprintf(" from worker %q", p.Worker)
	} else if p.Worker != "" {
		text += fmt.Sprintf(" at worker %q", p.Worker)
	}
	if v.lastPin < m.number {
		// The planner has not seen the pin yet, so it has not lifted the worker's backoff.
		return progress{left: 1, text: text, obstacle: v.pinRefusal(m.id, w)}, nil
	}
	return progress{left: 1, text: text, obstacle: v.pinObstacle(m.id, w)}, nil
}

// watchReports waits until the next poll. It returns an error if the worker reports that the partition has failed.
func (m *move) watchReports(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, pollEvery)
	defer cancel()
	for {
		event, err := m.reports.Next(ctx)
		if err != nil {
			// If the watch has ended, the polls still find the outcome, but not the error.
			<-ctx.Done()
			return nil
		}
		var r plan.Report
		if event.Kind != client.EventPut || json.Unmarshal(event.Value, &r) != nil {
			continue
		}
		if !slices.Contains(r.Failed, m.id) {
			m.hasOldFailure = false
		} else if !m.hasOldFailure {
			return m.failure(failureText(r, m.id))
		}
	}
}

func (m *move) failure(reason string) error {
	return fmt.Errorf(`partition %d did not open at worker %q: %s; the pin stays until "flotilla partitions unpin"`, m.id, m.worker, reason)
}

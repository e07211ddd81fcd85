package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/concern"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

const (
	// statusEvery is the interval at which a waiting command polls the status.
	statusEvery = 500 * time.Millisecond
	// progressLineEvery is the interval between progress lines if the output is not a terminal.
	progressLineEvery = 10 * time.Second
)

// waitView shows the cluster's progress while a command waits. It also prints each concern that holds up copies,
// once.
type waitView struct {
	*bar
	stderr   io.Writer
	progress *report.Progress
	// askedAt is when refresh last requested the status. printedAt is when the progress was last printed as a line.
	askedAt, printedAt time.Time
	// isDenied is set if the user may not see the status.
	isDenied bool
	// printed holds the concerns that were printed. Its keys have no text, because the text of a concern may change.
	printed map[report.Concern]bool
}

func newWaitView(stderr io.Writer) *waitView {
	return &waitView{bar: newBar(stderr), stderr: stderr, askedAt: time.Now(), printed: make(map[report.Concern]bool)}
}

// refresh updates the view, for commands that do not poll the status themselves. It requests the status at most once
// in statusEvery. It ignores errors, so that the command continues.
func (v *waitView) refresh(ctx context.Context, g *globals) {
	if v.isDenied || time.Since(v.askedAt) < statusEvery {
		return
	}
	s, err := g.cluster.Status(ctx, false /* shards */)
	v.askedAt = time.Now()
	v.isDenied = admin.IsDenied(err)
	if err == nil {
		v.update(s)
	}
}

// update records the progress in a new status, and prints new concerns.
func (v *waitView) update(s *flotillav1.ClusterStatus) {
	v.progress = report.ProgressOf(s)
	if v.hasProgressLine() {
		v.printIfDue(v.progress.Text)
	}
	for _, c := range report.Judge(s, time.Now()).ConcernsOfKind(concern.Stalled, concern.MoveHeld, concern.CannotPlace) {
		if key := (report.Concern{Kind: c.Kind, Node: c.Node, Move: c.Move}); !v.printed[key] {
			v.printed[key] = true
			v.printLine(c.Text)
		}
	}
}

// hasProgressLine reports whether there is progress that is worth a line.
func (v *waitView) hasProgressLine() bool {
	return v.progress != nil && v.progress.DoneBytes+v.progress.RepairsLeft > 0
}

// printIfDue prints a line of progress at most once in progressLineEvery, unless the output is a terminal.
func (v *waitView) printIfDue(text string) {
	if v.out == nil && time.Since(v.printedAt) >= progressLineEvery {
		v.printedAt = time.Now()
		v.printLine(text)
	}
}

// printLine prints a line that is not erased with the bar.
func (v *waitView) printLine(text string) {
	v.clear()
	fmt.Fprintln(v.stderr, "flotilla:", report.Printable(text))
}

// draw shows the progress and some details on a terminal.
func (v *waitView) draw(details ...string) {
	var lines []string
	if v.progress != nil {
		lines = append(lines, v.progress.Text)
	}
	lines = append(lines, report.ConvertAll(details, report.Printable)...)
	if len(lines) == 0 {
		v.clear()
		return
	}
	v.show(lines)
}

// getSteadyStatus returns the status. If it shows a problem that a leadership transfer can briefly cause, it is
// requested once more.
func getSteadyStatus(ctx context.Context, g *globals, _ []string) (*flotillav1.ClusterStatus, error) {
	s, err := g.cluster.StatusPreferringHealth(ctx)
	if err != nil || !report.Judge(s, time.Now()).MayBeTransient() || tick.Sleep(ctx, report.RecheckDelay) != nil {
		return s, err
	}
	return g.cluster.StatusPreferringHealth(ctx)
}

// awaitStatus polls the status until the function findObstacles returns an empty list, or until the timeout has
// passed. It returns nil in both cases, unless the last poll failed. An error from that function ends the wait.
func awaitStatus(c *cobra.Command, g *globals, timeout time.Duration, findObstacles func(*flotillav1.ClusterStatus) ([]string, error)) error {
	ctx, end, view := c.Context(), time.Now().Add(timeout), newWaitView(c.ErrOrStderr())
	defer view.clear()
	for {
		s, err := getSteadyStatus(ctx, g, nil)
		if isUninitialised(err) || admin.IsDenied(err) {
			return err
		}
		if err == nil {
			obstacles, err := findObstacles(s)
			if err != nil || len(obstacles) == 0 || timeout == 0 {
				return err
			}
			view.update(s)
			view.draw(obstacles...)
		}
		if !time.Now().Before(end) || tick.Sleep(ctx, min(statusEvery, time.Until(end))) != nil {
			return err
		}
	}
}

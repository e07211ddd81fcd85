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
	// progressNoteEvery is the interval between progress lines if the output is not a terminal.
	progressNoteEvery = 10 * time.Second
)

// waitView shows the cluster's progress while a command waits. It also prints each concern that holds up copies,
// once.
type waitView struct {
	*bar
	stderr   io.Writer
	progress *report.Progress
	// askedAt is when refresh last requested the status. notedAt is when the progress was last printed as a line.
	askedAt, notedAt time.Time
	// denied is set if the user may not see the status.
	denied bool
	// printed holds the concerns that were printed. Their texts are left out, because they may change.
	printed map[report.Concern]bool
}

func newWaitView(stderr io.Writer) *waitView {
	return &waitView{bar: newBar(stderr), stderr: stderr, askedAt: time.Now(), printed: make(map[report.Concern]bool)}
}

// refresh polls the status for commands that do not need it otherwise. It ignores errors, so that the command
// continues.
func (v *waitView) refresh(ctx context.Context, g *globals) {
	if v.denied || time.Since(v.askedAt) < statusEvery {
		return
	}
	s, err := g.cluster.Status(ctx, false)
	v.askedAt = time.Now()
	v.denied = admin.IsDenied(err)
	if err == nil {
		v.update(s)
	}
}

// update records the progress in a new status, and prints new concerns.
func (v *waitView) update(s *flotillav1.ClusterStatus) {
	v.progress = report.ProgressOf(s)
	if v.progress != nil && v.progress.DoneBytes+v.progress.RepairsLeft > 0 && v.out == nil && time.Since(v.notedAt) >= progressNoteEvery {
		v.notedAt = time.Now()
		v.note(v.progress.Text)
	}
	for _, c := range report.Judge(s, time.Now()).Of(concern.Stalled, concern.MoveHeld, concern.CannotPlace) {
		if key := (report.Concern{Kind: c.Kind, Node: c.Node, Move: c.Move}); !v.printed[key] {
			v.printed[key] = true
			v.note(c.Text)
		}
	}
}

// note prints a line that is not erased with the bar.
func (v *waitView) note(text string) {
	v.clear()
	fmt.Fprintln(v.stderr, "flotilla:", report.Shown(text))
}

// draw shows the progress and some details on a terminal.
func (v *waitView) draw(details ...string) {
	var lines []string
	if v.progress != nil {
		lines = append(lines, v.progress.Text)
	}
	lines = append(lines, report.Each(details, report.Shown)...)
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

// awaitStatus polls the status until the function obstacles returns an empty list, or until the duration wait has
// passed. It returns nil in both cases, unless the last poll failed. An error from that function ends the wait.
func awaitStatus(c *cobra.Command, g *globals, wait time.Duration, obstacles func(*flotillav1.ClusterStatus) ([]string, error)) error {
	ctx, end, view := c.Context(), time.Now().Add(wait), newWaitView(c.ErrOrStderr())
	defer view.clear()
	for {
		s, err := getSteadyStatus(ctx, g, nil)
		if isUninitialised(err) || admin.IsDenied(err) {
			return err
		}
		if err == nil {
			left, err := obstacles(s)
			if err != nil || len(left) == 0 || wait == 0 {
				return err
			}
			view.update(s)
			view.draw(left...)
		}
		if !time.Now().Before(end) || tick.Sleep(ctx, min(statusEvery, time.Until(end))) != nil {
			return err
		}
	}
}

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
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

const (
	// statusEvery is the time between two looks at the status while a command waits.
	statusEvery = 500 * time.Millisecond
	// progressNoteEvery is the time between two lines of progress, if the output is no terminal.
	progressNoteEvery = 10 * time.Second
)

// waitView shows what the cluster does while a command waits: the line of progress, and once each thing that holds
// copies up.
type waitView struct {
	*bar
	notes    io.Writer
	progress *report.Progress
	// asked is when refresh last asked for the status, and noted is when the progress was last printed to a file.
	asked, noted time.Time
	// denied is set if the user may not see the status.
	denied bool
	// told has the concerns that were printed, without their texts, which may change.
	told map[report.Concern]bool
}

func newWaitView(notes io.Writer) *waitView {
	return &waitView{bar: newBar(notes), notes: notes, asked: time.Now(), told: make(map[report.Concern]bool)}
}

// refresh is for commands that do not need the status otherwise. They go on if there is none.
func (v *waitView) refresh(ctx context.Context, g *globals) {
	if v.denied || time.Since(v.asked) < statusEvery {
		return
	}
	s, err := getStatus(ctx, g, false)
	v.asked = time.Now()
	v.denied = isDenied(err)
	if err == nil {
		v.update(s)
	}
}

// update takes a new status.
func (v *waitView) update(s *flotillav1.ClusterStatus) {
	v.progress = report.ProgressOf(s)
	if v.progress != nil && v.progress.DoneBytes+v.progress.RepairsLeft > 0 && v.out == nil && time.Since(v.noted) >= progressNoteEvery {
		v.noted = time.Now()
		v.note(v.progress.Text)
	}
	for _, c := range report.Judge(s, time.Now()).Of(concern.Stalled, concern.MoveHeld, concern.CannotPlace) {
		if key := (report.Concern{Kind: c.Kind, Node: c.Node, Move: c.Move}); !v.told[key] {
			v.told[key] = true
			v.note(c.Text)
		}
	}
}

// note prints a line that stays.
func (v *waitView) note(text string) {
	v.clear()
	fmt.Fprintln(v.notes, "flotilla:", report.Shown(text))
}

// draw shows the progress and some details on a terminal.
func (v *waitView) draw(details ...string) {
	var lines []string
	if v.progress != nil {
		lines = append(lines, v.progress.Text)
	}
	if lines = append(lines, report.Each(details, report.Shown)...); len(lines) == 0 {
		v.clear()
		return
	}
	v.show(lines)
}

// getSteadyStatus asks again if the status shows a problem that a handover of leadership can cause for an instant.
func getSteadyStatus(ctx context.Context, g *globals, _ []string) (*flotillav1.ClusterStatus, error) {
	s, err := getStatus(ctx, g, false)
	if err != nil || !report.Judge(s, time.Now()).MayBeTransient() || tick.Sleep(ctx, report.RecheckDelay) != nil {
		return s, err
	}
	return getStatus(ctx, g, false)
}

// awaitStatus looks at the status until there are no obstacles, or wait has passed. It returns nil in both cases, unless
// the last look has failed. An error of obstacles ends the wait.
func awaitStatus(c *cobra.Command, g *globals, wait time.Duration, obstacles func(*flotillav1.ClusterStatus) ([]string, error)) error {
	ctx, end, view := c.Context(), time.Now().Add(wait), newWaitView(c.ErrOrStderr())
	defer view.clear()
	for {
		s, err := getSteadyStatus(ctx, g, nil)
		if isUninitialised(err) || isDenied(err) {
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

package cli

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

const (
	// StatusEvery is the interval at which a waiting command polls the status.
	StatusEvery = 500 * time.Millisecond
	// progressLineEvery is the interval between progress lines if the output is not a terminal.
	progressLineEvery = 10 * time.Second
)

// WaitView shows the progress of shard moves and new replicas (copies) while a command waits. It also prints each problem
// that holds them up (a concern), once.
type WaitView struct {
	*Bar
	stderr   io.Writer
	progress *report.Progress
	// askedAt is when refresh last requested the status. printedAt is when the progress was last printed as a line.
	askedAt, printedAt time.Time
	// isDenied is set if the user may not see the status.
	isDenied bool
	// printed holds the concerns that were printed. Its keys have no text, because the text of a concern may change.
	printed map[report.Concern]bool
}

func NewWaitView(stderr io.Writer) *WaitView {
	return &WaitView{Bar: NewBar(stderr), stderr: stderr, askedAt: time.Now(), printed: make(map[report.Concern]bool)}
}

// Refresh updates the view, for commands that do not poll the status themselves. It requests the status at most once
// in StatusEvery. It ignores errors, so that the command continues.
func (v *WaitView) Refresh(ctx context.Context, g *Globals) {
	if v.isDenied || time.Since(v.askedAt) < StatusEvery {
		return
	}
	s, err := g.Cluster.Status(ctx, false /* shards */)
	v.askedAt = time.Now()
	v.isDenied = admin.IsDenied(err)
	if err == nil {
		v.update(s)
	}
}

// update records the progress in a new status, and prints new concerns.
func (v *WaitView) update(s *flotillav1.ClusterStatus) {
	v.progress = report.ProgressOf(s)
	if v.HasProgressLine() {
		v.PrintIfDue(v.progress.Text)
	}
	for _, c := range report.Judge(s, time.Now()).ConcernsOfKind(concern.Stalled, concern.ShardQuarantined, concern.MoveHeld, concern.CannotPlace) {
		if key := (report.Concern{Kind: c.Kind, Node: c.Node, Move: c.Move}); !v.printed[key] {
			v.printed[key] = true
			v.PrintLine(c.Text)
		}
	}
}

// HasProgressLine reports whether there is progress that is worth a line.
func (v *WaitView) HasProgressLine() bool {
	return v.progress != nil && v.progress.DoneBytes+v.progress.RepairsLeft > 0
}

// PrintIfDue prints a line of progress at most once in progressLineEvery, unless the output is a terminal.
func (v *WaitView) PrintIfDue(text string) {
	if v.Out == nil && time.Since(v.printedAt) >= progressLineEvery {
		v.printedAt = time.Now()
		v.PrintLine(text)
	}
}

// PrintLine prints a line that is not erased with the bar.
func (v *WaitView) PrintLine(text string) {
	v.Clear()
	fmt.Fprintln(v.stderr, "flotilla:", report.Printable(text))
}

// Draw shows the progress and some details on a terminal.
func (v *WaitView) Draw(details ...string) {
	var lines []string
	if v.progress != nil {
		lines = append(lines, v.progress.Text)
	}
	lines = append(lines, report.ConvertAll(details, report.Printable)...)
	if len(lines) == 0 {
		v.Clear()
		return
	}
	v.Show(lines)
}

// GetSteadyStatus returns the status. If it shows a problem that a leadership transfer can briefly cause, it is
// requested once more.
func GetSteadyStatus(ctx context.Context, g *Globals, _ []string) (*flotillav1.ClusterStatus, error) {
	s, err := g.Cluster.Status(ctx, false /* shards */)
	if err != nil || !report.Judge(s, time.Now()).MayBeTransient() || tick.Sleep(ctx, report.RecheckDelay) != nil {
		return s, err
	}
	return g.Cluster.Status(ctx, false /* shards */)
}

// AwaitStatus polls the status until the function findObstacles returns an empty list, or until the timeout has
// passed. It returns nil in both cases, unless the last poll failed. An error from that function ends the wait.
func AwaitStatus(c *cobra.Command, g *Globals, timeout time.Duration, findObstacles func(*flotillav1.ClusterStatus) ([]string, error)) error {
	ctx, end, view := c.Context(), time.Now().Add(timeout), NewWaitView(c.ErrOrStderr())
	defer view.Clear()
	for {
		s, err := GetSteadyStatus(ctx, g, nil)
		if isUninitialised(err) || admin.IsDenied(err) {
			return err
		}
		if err == nil {
			obstacles, err := findObstacles(s)
			if err != nil || len(obstacles) == 0 || timeout == 0 {
				return err
			}
			view.update(s)
			view.Draw(obstacles...)
		}
		if !time.Now().Before(end) || tick.Sleep(ctx, min(StatusEvery, time.Until(end))) != nil {
			return err
		}
	}
}

// isUninitialised reports whether a node said that there is no cluster yet. Only init changes that.
func isUninitialised(err error) bool {
	return refusals.Of(err) == refusals.NotInitialised
}

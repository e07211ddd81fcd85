package managecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// waitBalanced implements flotilla move wait --balanced. It polls until the planner has nothing left to move, and shows the
// obstacles: BUSY ones end by themselves, and BLOCKED ones may need an operator. A HELD one, which is a pause or a
// cancellation, fails the wait.
func waitBalanced(ctx context.Context, g *cli.Globals, out io.Writer, view *cli.WaitView) error {
	defer view.Clear()
	// last is the last response, which arrived at respondedAt.
	var last *flotillav1.ListCopiesResponse
	var respondedAt time.Time
	shown := obstacleLines{view: view, isPrinted: make(map[string]bool)}
	for {
		// Only the counts of the copies are needed.
		q, err := g.Cluster.Copies(ctx, &flotillav1.ListCopiesRequest{Confirm: true, Limit: 1})
		switch {
		case err == nil && q.Balanced:
			view.Clear()
			printBalanced(out, q)
			return nil
		case err == nil:
			if held := goal.ObstacleTexts(q, flotillav1.BalanceObstacle_KIND_HELD); len(held) > 0 {
				return errors.New("the cluster is not balanced: " + strings.Join(held, "; "))
			}
			last, respondedAt = q, time.Now()
			view.Refresh(ctx, g)
			shown.update(q)
		case last == nil || admin.IsDenied(err):
			return err
		case ctx.Err() == nil && time.Since(respondedAt) >= goal.OutageMax:
			return fmt.Errorf("stopped waiting after %v without a response: %w", goal.OutageMax, err)
		default:
			view.Draw(err.Error())
		}
		if tick.Sleep(ctx, cli.StatusEvery) != nil {
			return errors.New("stopped waiting: the cluster is not balanced: " + strings.Join(waitLines(last), "; "))
		}
	}
}

// printBalanced says that the cluster is balanced, and what the planner would do under a lower load.
func printBalanced(out io.Writer, q *flotillav1.ListCopiesResponse) {
	fmt.Fprintln(out, goal.BalancedText)
	for _, text := range goal.ObstacleTexts(q, flotillav1.BalanceObstacle_KIND_BLOCKED) {
		fmt.Fprintln(out, report.Printable(text))
	}
}

// waitLines says what is left to do. The obstacles that may need an operator come first.
func waitLines(q *flotillav1.ListCopiesResponse) []string {
	return append(goal.ObstacleTexts(q, flotillav1.BalanceObstacle_KIND_BLOCKED), goal.ObstacleTexts(q, flotillav1.BalanceObstacle_KIND_BUSY)...)
}

// obstacleLines shows the obstacles in a cli.WaitView.
type obstacleLines struct {
	view *cli.WaitView
	// isPrinted has the causes of the blocking obstacles that were printed, and have lasted since.
	isPrinted map[string]bool
}

// update draws all obstacles on a terminal. Elsewhere it prints each blocking obstacle once, and one of the others
// whenever a line of progress is due and the view has none.
func (l *obstacleLines) update(q *flotillav1.ListCopiesResponse) {
	if l.view.Out != nil {
		l.view.Draw(waitLines(q)...)
		return
	}
	isBlocking := make(map[string]bool)
	for _, o := range q.Obstacles {
		if o.Kind != flotillav1.BalanceObstacle_KIND_BLOCKED {
			continue
		}
		isBlocking[o.Cause] = true
		if !l.isPrinted[o.Cause] {
			l.view.PrintLine(o.Text)
		}
	}
	l.isPrinted = isBlocking
	if busy := goal.ObstacleTexts(q, flotillav1.BalanceObstacle_KIND_BUSY); len(busy) > 0 && !l.view.HasProgressLine() {
		l.view.PrintIfDue(busy[0])
	}
}

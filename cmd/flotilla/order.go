package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/goal"
)

// An order is a command that changes the cluster. All orders take --wait and -o json; see asOrder.

// orderJSON is what an order prints with -o json. The fields that do not apply to it are left out.
type orderJSON struct {
	// Order is the name of the command, such as "shard move".
	Order string     `json:"order"`
	State orderState `json:"state"`
	// Message is the text that the command prints without -o json.
	Message string `json:"message"`
	// Error says why the wait has failed.
	Error  string   `json:"error,omitempty"`
	Config uint64   `json:"config,omitempty"`
	Move   uint64   `json:"move,omitempty"`
	Shards []uint64 `json:"shards,omitempty"`
	Groups []uint64 `json:"groups,omitempty"`
	Nodes  []uint64 `json:"nodes,omitempty"`
	// Until is when a pause, a cancellation or a maintenance ends by itself.
	Until string `json:"until,omitempty"`
	// Forecast is the result of --dry-run.
	Forecast *foresightJSON `json:"forecast,omitempty"`
}

type orderState string

const (
	orderDryRun orderState = "dry-run"
	// orderRecorded means that the cluster has accepted the order, and that the command has not waited for its goal.
	orderRecorded orderState = "recorded"
	orderDone     orderState = "done"
	orderFailed   orderState = "failed"
)

// orderOutcome is what the RunE of an order leaves for asOrder.
type orderOutcome struct {
	orderJSON
	// await waits for the goal of the order. It is nil if the order has reached its goal already.
	await func(ctx context.Context, stderr io.Writer) error
}

// pursue makes --wait wait for a goal.
func (g *globals) pursue(target goal.Goal) {
	g.order.await = func(ctx context.Context, stderr io.Writer) error { return awaitGoal(ctx, g, target, stderr) }
}

// alwaysWaits is the argument of asOrder for an order that returns only when it has reached its goal.
const alwaysWaits = ""

// asOrder adds --wait and -o json to a command whose RunE gives an order, prints a text, and fills in g.order. The
// argument waitsUntil completes the help of --wait. A command that has its own -o json keeps it.
func asOrder(g *globals, command *cobra.Command, waitsUntil string) *cobra.Command {
	flags, give := command.Flags(), command.RunE
	var timeout time.Duration
	usage := "accepted as by all orders: this one is complete when the command returns"
	if waitsUntil != alwaysWaits {
		usage = "return only when " + waitsUntil + "; fail if that is undone or cannot be reached"
		flags.DurationVar(&timeout, "timeout", 0, "with --wait, give up after this time (0 means never)")
	}
	wait := flags.Bool("wait", false, usage)
	hasOwnJSON := flags.Lookup("output") != nil
	if !hasOwnJSON {
		g.addOutputFlag(command)
	}
	command.RunE = func(c *cobra.Command, args []string) error {
		if timeout < 0 || (timeout > 0 && !*wait) {
			return usagef("--timeout %v: want a positive duration, together with --wait", timeout)
		}
		out, printsJSON := c.OutOrStdout(), g.output == "json" && !hasOwnJSON
		var text strings.Builder
		if printsJSON {
			c.SetOut(&text)
		}
		if err := give(c, args); err != nil {
			fmt.Fprint(c.ErrOrStderr(), text.String())
			return err
		}
		err := g.order.finish(c, *wait, timeout)
		if !printsJSON {
			return err
		}
		g.order.Order, g.order.Message = strings.TrimPrefix(c.CommandPath(), c.Root().Name()+" "), strings.TrimSpace(text.String())
		if writeErr := writeJSON(out, g.order.orderJSON); err == nil {
			return writeErr
		}
		return err
	}
	return command
}

// finish waits for the goal if that is wanted, and sets the state of the order.
func (o *orderOutcome) finish(c *cobra.Command, wait bool, timeout time.Duration) error {
	switch isDryRun, _ := c.Flags().GetBool("dry-run"); {
	case isDryRun:
		o.State = orderDryRun
		return nil
	case o.await == nil:
		o.State = orderDone
		return nil
	case !wait:
		o.State = orderRecorded
		return nil
	}
	ctx := c.Context()
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	err := o.await(ctx, c.ErrOrStderr())
	o.State = orderDone
	if err != nil {
		o.State, o.Error = orderFailed, admin.OneLine(err)
	}
	return err
}

// awaitGoal waits for a goal, and shows the progress on stderr.
func awaitGoal(ctx context.Context, g *globals, target goal.Goal, stderr io.Writer) error {
	view := &goalView{waitView: newWaitView(stderr)}
	defer view.clear()
	reached, err := goal.Await(ctx, &g.cluster, target, view)
	if err == nil {
		view.printLine(reached)
	}
	return err
}

// goalView implements goal.View.
type goalView struct {
	*waitView
	// total is the most that was ever left to do.
	total int
}

func (v *goalView) Update(p goal.Progress, status *flotillav1.ClusterStatus) {
	if status != nil {
		v.update(status)
	}
	v.total = max(v.total, p.Left)
	v.draw(barText(int64(v.total-p.Left), int64(v.total)) + " " + p.Text)
}

func (v *goalView) Note(text string) { v.printLine(text) }

package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

// An order is a command that changes the cluster, such as "shard move". The cluster records it and carries it out later;
// its goal is the state in which that is done. This file gives all orders --wait, --timeout and -o json; see AsOrder.

// OrderJSON is what an order prints with -o json. The fields that do not apply to it are left out.
type OrderJSON struct {
	// Order is the name of the command, such as "shard move".
	Order string     `json:"order"`
	State OrderState `json:"state"`
	// Message is the text that the command prints without -o json.
	Message string `json:"message"`
	// Error says why the wait has failed.
	Error  string   `json:"error,omitempty"`
	Config uint64   `json:"config,omitempty"`
	Move   uint64   `json:"move,omitempty"`
	Shards []uint64 `json:"shards,omitempty"`
	Groups []uint64 `json:"groups,omitempty"`
	Nodes  []uint64 `json:"nodes,omitempty"`
	// Cluster is the ID of the cluster, for init.
	Cluster string `json:"cluster,omitempty"`
	// Until is when a pause, a cancellation or a maintenance ends by itself.
	Until string `json:"until,omitempty"`
	// Forecast is the result of --dry-run.
	Forecast *ForesightJSON `json:"forecast,omitempty"`
}

type OrderState string

const (
	OrderDryRun OrderState = "dry-run"
	// OrderRecorded means that the cluster has accepted the order, and that the command has not waited for its goal.
	OrderRecorded OrderState = "recorded"
	OrderDone     OrderState = "done"
	OrderFailed   OrderState = "failed"
)

// orderOutcome is what the RunE of an order leaves for AsOrder.
type orderOutcome struct {
	OrderJSON
	// Await waits for the goal of the order. It is nil if the order has reached its goal already.
	Await func(ctx context.Context, stderr io.Writer) error
}

// Pursue makes --wait wait for a goal.
func (g *Globals) Pursue(target goal.Goal) {
	g.Order.Await = func(ctx context.Context, stderr io.Writer) error { return AwaitGoal(ctx, g, target, stderr) }
}

// AlwaysWaits is the argument of AsOrder for an order that returns only when it has reached its goal.
const AlwaysWaits = ""

// AsOrder adds --wait, --timeout and -o json to a command whose RunE gives an order, prints a text, and fills in g.Order.
// The argument waitsUntil completes the help of --wait. A command that has its own --timeout or -o json keeps it.
func AsOrder(g *Globals, command *cobra.Command, waitsUntil string) *cobra.Command {
	flags, give := command.Flags(), command.RunE
	if waitsUntil == AlwaysWaits {
		flags.Bool("wait", false, "accepted as by all orders: this one is complete when the command returns")
		return AsWait(g, command)
	}
	timeout := flags.Duration("timeout", 0, "with --wait, give up after this time (0 means never)")
	wait := flags.Bool("wait", false, "return only when "+waitsUntil+"; fail if that is undone or cannot be reached")
	command.RunE = func(c *cobra.Command, args []string) error {
		if err := CheckNotNegative("--timeout", *timeout); err != nil {
			return err
		}
		if *timeout > 0 && !*wait {
			return Usagef("--timeout limits the wait for the goal, so it works only together with --wait")
		}
		if err := give(c, args); err != nil {
			return err
		}
		return g.Order.finish(c, *wait, *timeout)
	}
	return WithOrderJSON(g, command)
}

// AsWait adds --timeout and -o json to a command whose RunE returns only at its goal. The timeout interrupts it, as a
// signal does. Any other error counts as a refusal, unless RunE has passed it to g.Order.End.
func AsWait(g *Globals, command *cobra.Command) *cobra.Command {
	var timeout time.Duration
	if command.Flags().Lookup("timeout") == nil {
		command.Flags().DurationVar(&timeout, "timeout", 0, "give up after this time (0 means never)")
	}
	run := command.RunE
	command.RunE = func(c *cobra.Command, args []string) error {
		if err := CheckNotNegative("--timeout", timeout); err != nil {
			return err
		}
		parent := c.Context()
		// The context has no deadline, because calls would then take it for their own time limit.
		ctx, interrupt := context.WithCancel(parent)
		defer interrupt()
		if timeout > 0 {
			defer time.AfterFunc(timeout, interrupt).Stop()
		}
		c.SetContext(ctx)
		err := run(c, args)
		switch {
		case err == nil:
			return g.Order.finish(c, true /* wait */, 0 /* timeout */)
		case ctx.Err() != nil && parent.Err() == nil:
			// A wait that has recorded its end says by itself that it gave up, unless it was cut off during a call.
			if g.Order.State == "" || errors.Is(err, context.Canceled) {
				err = fmt.Errorf("stopped waiting after %v: %w", timeout, err)
			}
			return g.Order.End(err)
		}
		return err
	}
	return WithOrderJSON(g, command)
}

// WithOrderJSON adds -o json to a command whose RunE sets the state of g.Order, unless the order is refused.
func WithOrderJSON(g *Globals, command *cobra.Command) *cobra.Command {
	if command.Flags().Lookup("output") != nil {
		return command
	}
	g.AddOutputFlag(command)
	run := command.RunE
	command.RunE = func(c *cobra.Command, args []string) error {
		if g.Output != "json" {
			return run(c, args)
		}
		var text strings.Builder
		out := c.OutOrStdout()
		c.SetOut(&text)
		err := run(c, args)
		if isRefused := g.Order.State == ""; isRefused {
			fmt.Fprint(c.ErrOrStderr(), text.String())
			return err
		}
		g.Order.Order, g.Order.Message = strings.TrimPrefix(c.CommandPath(), c.Root().Name()+" "), strings.TrimSpace(text.String())
		return cmp.Or(err, WriteJSON(out, g.Order.OrderJSON))
	}
	return command
}

// finish waits for the goal if that is wanted, and sets the state of the order.
func (o *orderOutcome) finish(c *cobra.Command, wait bool, timeout time.Duration) error {
	switch isDryRun, _ := c.Flags().GetBool("dry-run"); {
	case isDryRun:
		o.State = OrderDryRun
		return nil
	case o.Await == nil:
		return o.End(nil)
	case !wait:
		o.State = OrderRecorded
		return nil
	}
	ctx := c.Context()
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	return o.End(o.Await(ctx, c.ErrOrStderr()))
}

// End records how the wait for the goal has ended, and returns its argument.
func (o *orderOutcome) End(err error) error {
	o.State = OrderDone
	if err != nil {
		o.State, o.Error = OrderFailed, admin.OneLine(err)
	}
	return err
}

// AwaitGoal waits for a goal, and shows the progress on stderr.
func AwaitGoal(ctx context.Context, g *Globals, target goal.Goal, stderr io.Writer) error {
	view := &GoalView{WaitView: NewWaitView(stderr)}
	defer view.Clear()
	reached, err := goal.Await(ctx, &g.Cluster, target, view)
	if err == nil {
		view.PrintLine(reached)
	}
	return err
}

// GoalView implements goal.View.
type GoalView struct {
	*WaitView
	// total is the most that was ever left to do.
	total int
}

func (v *GoalView) Update(p goal.Progress, status *flotillav1.ClusterStatus) {
	if status != nil {
		v.update(status)
	}
	v.total = max(v.total, p.Left)
	v.Draw(BarText(int64(v.total-p.Left), int64(v.total)) + " " + p.Text)
}

func (v *GoalView) Note(text string) { v.PrintLine(text) }

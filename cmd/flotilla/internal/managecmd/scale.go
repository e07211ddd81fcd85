package managecmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newScaleCommand(g *cli.Globals) *cobra.Command {
	scale := &cobra.Command{
		Use:   "scale NAME COUNT",
		Short: "Move all data to the first COUNT of the numbered nodes",
		Long: `For nodes that are numbered from 0, as NAME-0, NAME-1 and so on in a Kubernetes
StatefulSet: keep the first COUNT of them. There are two steps, and you stop the
other nodes in between:

  flotilla node scale NAME COUNT           drains the other nodes, and returns
                                           when they have no replicas left
  flotilla node scale NAME COUNT --finish  waits until the other nodes have
                                           stopped, and removes them for good

Both steps end the drain of nodes that are kept. If too few nodes would be left,
the first step fails and changes nothing. Both steps can be interrupted and run
again, also with another COUNT.

Nodes that you add need no such step: start them with --join.`,
		Example: `  flotilla node scale flotilla 3
  flotilla node scale flotilla 3 --finish --timeout 10m`,
		Args: cli.CheckArgs,
	}
	finish := scale.Flags().Bool("finish", false, "remove the other nodes after they have stopped")
	service := scale.Flags().String("service", "", "`HOST` name of the pods' headless service. If no node responds, the command succeeds if DNS shows no pod to remove")
	cli.AddYesFlag(scale)
	scale.RunE = func(c *cobra.Command, args []string) error {
		count, err := cli.ParseNumber("COUNT", args[1])
		if err != nil {
			return err
		}
		if count == 0 {
			return cli.Usagef("COUNT 0: want at least 1")
		}
		emptied := func(node uint64) goal.Goal {
			if *finish {
				return goal.Replaced(node)
			}
			return goal.Drained(node)
		}
		s := admin.Scaler{
			Cluster:   &g.Cluster,
			Name:      args[0],
			KeepCount: count,
			Out:       c.OutOrStdout(),
			Stderr:    c.ErrOrStderr(),
			Confirm:   func(o report.Order) error { return cli.ConfirmIfRisky(c, g, o) },
			WaitEmpty: func(ctx context.Context, node uint64) error {
				if err := cli.AwaitGoal(ctx, g, emptied(node), c.ErrOrStderr()); err != nil {
					return g.Order.End(err)
				}
				return nil
			},
		}
		if *finish {
			return s.Finish(c.Context())
		}
		if *service != "" {
			if _, err := g.Cluster.Map(c.Context()); err != nil && s.KeepsAllPods(c.Context(), *service) {
				fmt.Fprintf(s.Out, "no pod is to be removed; the cluster does not answer: %s\n", admin.OneLine(err))
				return nil
			}
		}
		return s.Prepare(c.Context())
	}
	return cli.AsOrder(g, scale, cli.AlwaysWaits)
}

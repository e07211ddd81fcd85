package managecmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/inspectcmd"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newMovePauseCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "pause",
		Short: "Pause all copies of shards and replicas, except repairs",
		Long: `Pause all moves of shards and all copies of replicas. Within two seconds, nodes
copy nothing but repairs, snapshots for voters that have fallen behind, and the
last changes of copies that are about to end.

The pause survives restarts, and lasts until "flotilla move resume" or for the
time of --for. Running the command again replaces that end. Orders that you give
meanwhile are recorded, and wait.

A copy later continues where it stopped. A move begins anew if clients have
changed too much of its shard meanwhile. A replica begins anew after 6 hours,
if clients have written too much to its group, or if one of its two nodes has
restarted.`,
		Example: `  flotilla move pause --for 2h
  flotilla move resume`,
		Args: cli.CheckArgs,
	}
	length := command.Flags().Duration("for", 0, "resume after this time, such as 2h (default: only with flotilla move resume)")
	command.RunE = func(c *cobra.Command, _ []string) error {
		if err := checkHoldLength(c, *length); err != nil {
			return err
		}
		request := &flotillav1.PauseMovesRequest{ForMs: length.Milliseconds()}
		response, err := admin.CallHolds(c.Context(), &g.Cluster, flotillav1.HoldsClient.PauseMoves, request)
		if err != nil {
			return err
		}
		return pauseGoal().pursue(c, g, response)
	}
	return cli.AsOrder(g, command, "nothing but repairs is copied")
}

func newMoveResumeCommand(g *cli.Globals) *cobra.Command {
	return cli.AsOrder(g, &cobra.Command{
		Use:   "resume",
		Short: "End a pause of copies, and all cancellations",
		Long: `End the pause of "flotilla move pause". Held copies continue where they stopped.

The command also ends the time for which "flotilla move cancel" keeps work
cancelled. The planner then balances and drains again. Cancelled orders do not
come back.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := admin.CallHolds(c.Context(), &g.Cluster, flotillav1.HoldsClient.ResumeMoves, new(flotillav1.ResumeMovesRequest))
			if err == nil {
				fmt.Fprintln(c.OutOrStdout(), "copies may run: nothing is paused or kept cancelled")
			}
			return err
		},
	}, cli.AlwaysWaits)
}

func newMoveCancelCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "cancel [ID]",
		Short: "Cancel a move, or all copies except repairs",
		Long: `Cancel the move with this ID. The shard stays in the group that serves it, and
the planner leaves it there for an hour. It may move another shard instead.

A move can be cancelled until the shard has been handed over. After that the
command fails; use "flotilla shard move" to move the shard back.

With --all, cancel all moves, and all copies of replicas except repairs. What
they have copied is deleted. For an hour, or for the time of --for, the planner
balances nothing and does not continue the present drains. Orders that you give
meanwhile run. "flotilla move resume" ends that time sooner.`,
		Example: `  flotilla move cancel 12
  flotilla move cancel --all --for 8h`,
		Args: cli.CheckArgs,
	}
	all := command.Flags().Bool("all", false, "cancel all copies except repairs")
	length := command.Flags().Duration("for", 0, "with --all, keep the copies cancelled for this time (default 1h)")
	command.RunE = func(c *cobra.Command, args []string) error {
		switch {
		case *all && len(args) > 0:
			return cli.Usagef("want an ID or --all, not both")
		case *all:
			return cancelAllMoves(c, g, *length)
		case len(args) == 0:
			return cli.Usagef("missing ID; usage: %s ID, or %[1]s --all", c.CommandPath())
		case c.Flags().Changed("for"):
			return cli.Usagef("--for needs --all")
		}
		return cancelMove(c, g, args[0])
	}
	return cli.AsOrder(g, command, "the cancelled copies have ended")
}

func cancelMove(c *cobra.Command, g *cli.Globals, arg string) error {
	id, err := cli.ParseNumber("ID", arg)
	if err != nil {
		return err
	}
	_, err = admin.Call(c.Context(), &g.Cluster, flotillav1.ClusterClient.CancelMove, &flotillav1.CancelMoveRequest{MoveId: id})
	if err != nil {
		return err
	}
	g.Order.Move = id
	fmt.Fprintf(c.OutOrStdout(), "move %d is cancelled\n", id)
	return nil
}

func cancelAllMoves(c *cobra.Command, g *cli.Globals, length time.Duration) error {
	if err := checkHoldLength(c, length); err != nil {
		return err
	}
	request := &flotillav1.CancelAllMovesRequest{ForMs: length.Milliseconds()}
	response, err := admin.CallHolds(c.Context(), &g.Cluster, flotillav1.HoldsClient.CancelAllMoves, request)
	if err != nil {
		return err
	}
	return cancellationGoal().pursue(c, g, response)
}

// checkHoldLength refuses a value of --for that the cluster would take for the default.
func checkHoldLength(c *cobra.Command, length time.Duration) error {
	if c.Flags().Changed("for") && length < time.Second {
		return cli.Usagef("--for %v: want at least 1s", length)
	}
	return nil
}

// holdGoal is what --wait waits for after a hold, that is, a pause or a cancellation of all shard moves and replica copies.
type holdGoal struct {
	// name is "pause" or "cancellation", and reached is the text for the goal that is reached.
	name, reached string
	// inForce returns nil if the order is not in force.
	inForce func(*flotillav1.CopyHolds, time.Time) *report.Hold
	// left describes the copies that have not obeyed yet.
	left func(*flotillav1.HoldsResponse) []string
	// patience is how long the wait continues while nothing changes. Zero means forever.
	patience time.Duration
}

// pauseGoal has no time limit. A move in its last phase may take long to finish, and no longer counts if it stalls.
func pauseGoal() holdGoal {
	return holdGoal{name: "pause", reached: "nothing but repairs is copied", inForce: report.PauseOf, left: (*flotillav1.HoldsResponse).GetRunning}
}

func cancellationGoal() holdGoal {
	return holdGoal{name: "cancellation", reached: "the cancelled copies have ended", inForce: report.CancellationOf,
		left: (*flotillav1.HoldsResponse).GetCancelling, patience: holdOutageMax}
}

// holdOutageMax is how long a wait outlasts a cluster or a group that does not respond.
const holdOutageMax = time.Minute

// pursue prints the response to the order, and makes --wait wait for the goal.
func (h holdGoal) pursue(c *cobra.Command, g *cli.Globals, response *flotillav1.HoldsResponse) error {
	hold := h.inForce(response.Holds, time.Now())
	if hold == nil {
		return h.undone()
	}
	fmt.Fprintln(c.OutOrStdout(), hold.Text)
	g.Order.Until = hold.Until
	g.Order.Await = func(ctx context.Context, stderr io.Writer) error {
		return h.await(ctx, &g.Cluster, cli.NewWaitView(stderr))
	}
	return nil
}

func (h holdGoal) undone() error {
	return fmt.Errorf("the %s has ended: its time is up, or somebody has run flotilla move resume", h.name)
}

// await polls the cluster until all copies have obeyed the order.
func (h holdGoal) await(ctx context.Context, cluster *admin.Client, view *cli.WaitView) error {
	defer view.Clear()
	left := []string{"the cluster has not responded"}
	respondedAt, changedAt := time.Now(), time.Now()
	for {
		response, err := admin.CallHolds(ctx, cluster, flotillav1.HoldsClient.GetHolds, new(flotillav1.GetHoldsRequest))
		switch {
		case admin.IsDenied(err), err != nil && time.Since(respondedAt) >= holdOutageMax:
			return fmt.Errorf("stopped waiting, but the %s stands: %w", h.name, err)
		case err != nil:
		case h.inForce(response.Holds, time.Now()) == nil:
			return h.undone()
		case len(h.left(response)) == 0:
			view.PrintLine(h.reached)
			return nil
		default:
			respondedAt = time.Now()
			if !slices.Equal(left, h.left(response)) {
				left, changedAt = h.left(response), respondedAt
			}
			view.Draw(left[:min(len(left), inspectcmd.StatusMovesMax)]...)
		}
		isOutOfPatience := h.patience > 0 && time.Since(changedAt) >= h.patience
		if isOutOfPatience || tick.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("stopped waiting, but the %s stands: %s; see flotilla move list", h.name, left[0])
		}
	}
}

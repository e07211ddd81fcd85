package partitioncmd

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/partitions"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
)

func NewPartitionsCommand(g *cli.Globals) *cobra.Command {
	return cli.NewParentCommand("partitions", "Show and steer the workers of a service on client/partition",
		`A service that uses the Go package client/partition has a set of partitions,
which its workers divide among themselves. These commands show a set, empty a
worker, and move a partition. They need rights only for the keys that begin
with SET/. For the cluster's own data, see "flotilla shard".`,
		newPartitionsShowCommand(g), newPartitionsDrainCommand(g), newPartitionsUndrainCommand(g),
		newPartitionsMoveCommand(g), newPartitionsUnpinCommand(g))
}

func newPartitionsDrainCommand(g *cli.Globals) *cobra.Command {
	return asPartitionsOrder(g, &cobra.Command{
		Use:   "drain SET WORKER",
		Short: "Move all partitions off a worker",
		Long: `Move all partitions of WORKER to other workers, at the pace at which those can
load them. The workers that stay must have room for all partitions. You can
repeat the command.

The command waits until the worker is empty, unless you use --wait=false. It
gives up if something holds the drain up for 30 s. The drain goes on even then.
It belongs to the worker's name, and lasts through restarts until
"flotilla partitions undrain".`,
		Example: "  flotilla partitions drain carts 10.0.0.7:9000 --timeout 5m",
	}, "the worker has no partitions", func(ctx context.Context, set *partitions.Set, args []string) (partitions.Order, error) {
		return set.Drain(ctx, args[1])
	})
}

func newPartitionsUndrainCommand(g *cli.Globals) *cobra.Command {
	return asPartitionsOrder(g, &cobra.Command{
		Use:   "undrain SET WORKER",
		Short: "End the drain of a worker",
		Long: `End the drain of WORKER, so that it gets partitions again. This also removes the
drain of a worker that is gone.`,
	}, cli.AlwaysWaits, func(ctx context.Context, set *partitions.Set, args []string) (partitions.Order, error) {
		return set.Undrain(ctx, args[1])
	})
}

func newPartitionsMoveCommand(g *cli.Globals) *cobra.Command {
	return asPartitionsOrder(g, &cobra.Command{
		Use:   "move SET PARTITION WORKER",
		Short: "Move a partition to a worker, and pin it there",
		Long: `Move PARTITION to WORKER, and pin it there until "flotilla partitions unpin". A
pinned partition still moves away while its worker is drained, gone or failing.

Each move ends the worker's rest, and lets it try a failed or parked partition
at once. A parked partition has killed workers before, and may kill this one.

The command waits until the partition is open at the worker, unless you use
--wait=false. It fails if the worker cannot open the partition, or if something
holds the move up for 30 s. The pin stays even then.`,
		Example: "  flotilla partitions move carts 17 10.0.0.7:9000",
	}, "the partition is open at the worker", func(ctx context.Context, set *partitions.Set, args []string) (partitions.Order, error) {
		id, err := parsePartition(args[1])
		if err != nil {
			return partitions.Order{}, err
		}
		return set.Move(ctx, id, args[2])
	})
}

func newPartitionsUnpinCommand(g *cli.Globals) *cobra.Command {
	unpin := &cobra.Command{
		Use:   "unpin SET [PARTITION]",
		Short: "Unpin a partition, so that the workers may move it",
		Long: `Remove the pin that "flotilla partitions move" has set, or all pins. A partition
stays where it is until the workers have a reason to move it.`,
	}
	all := unpin.Flags().Bool("all", false, "remove all pins of the set")
	return asPartitionsOrder(g, unpin, cli.AlwaysWaits, func(ctx context.Context, set *partitions.Set, args []string) (partitions.Order, error) {
		switch {
		case *all == (len(args) == 2):
			return partitions.Order{}, cli.Usagef("want either PARTITION or --all")
		case *all:
			return set.UnpinAll(ctx)
		}
		id, err := parsePartition(args[1])
		if err != nil {
			return partitions.Order{}, err
		}
		return set.Unpin(ctx, id)
	})
}

func parsePartition(arg string) (int, error) {
	id, err := strconv.Atoi(arg)
	if err != nil {
		return 0, cli.Usagef("PARTITION %q: want a number", arg)
	}
	return id, nil
}

// withSet calls the function work with the set of the given name.
func withSet(ctx context.Context, g *cli.Globals, name string, work func(context.Context, *partitions.Set) error) error {
	kv, err := g.Cluster.NewKV(client.Options{Timeout: cli.DataTimeoutDefault})
	if err != nil {
		return err
	}
	defer kv.Close()
	set, err := partitions.New(kv, name)
	if err != nil {
		return cli.Usagef("SET %q: %w", name, err)
	}
	return g.Cluster.WhileReachable(ctx, kv, false /* awaitClosedPorts */, func(ctx context.Context) error {
		// A client waits for a cluster to be created, but a new cluster has no set.
		_, err := admin.Call(ctx, &g.Cluster, flotillav1.ClusterClient.GetMap, &flotillav1.GetMapRequest{AnyHash: true})
		if refusals.Of(err) == refusals.NotInitialised {
			return err
		}
		return work(ctx, set)
	})
}

// asPartitionsOrder is like cli.AsOrder, for a command whose first argument is a set. Such an order waits by default, because
// it takes seconds and not hours.
func asPartitionsOrder(g *cli.Globals, command *cobra.Command, waitsUntil string, give func(context.Context, *partitions.Set, []string) (partitions.Order, error)) *cobra.Command {
	var set *partitions.Set
	command.Args = cli.CheckArgs
	command.RunE = func(c *cobra.Command, args []string) error {
		order, err := give(c.Context(), set, args)
		if err != nil {
			return err
		}
		if order.Await != nil {
			g.Order.Await = func(ctx context.Context, stderr io.Writer) error { return awaitPartitions(ctx, order, stderr) }
		}
		_, err = fmt.Fprintln(c.OutOrStdout(), order.Message)
		return err
	}
	giveAndWait := cli.AsOrder(g, command, waitsUntil).RunE
	command.RunE = func(c *cobra.Command, args []string) error {
		return withSet(c.Context(), g, args[0], func(ctx context.Context, s *partitions.Set) error {
			set = s
			c.SetContext(ctx)
			return giveAndWait(c, args)
		})
	}
	if wait := command.Flags().Lookup("wait"); waitsUntil != cli.AlwaysWaits {
		wait.DefValue = "true"
		wait.Value.Set(wait.DefValue)
	}
	return command
}

// awaitPartitions waits for an order, and shows the progress on stderr.
func awaitPartitions(ctx context.Context, order partitions.Order, stderr io.Writer) error {
	view := partitionsView{&cli.GoalView{WaitView: cli.NewWaitView(stderr)}}
	defer view.Clear()
	reached, err := order.Await(ctx, view)
	if err == nil {
		view.PrintLine(reached)
	}
	return err
}

// partitionsView also prints the progress if the output is not a terminal.
type partitionsView struct{ *cli.GoalView }

func (v partitionsView) Update(p goal.Progress, status *flotillav1.ClusterStatus) {
	v.PrintIfDue(p.Text)
	v.GoalView.Update(p, status)
}

package managecmd

import (
	"cmp"
	"fmt"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// changeCluster sends a change, and prints the text that describe returns for the response. If r.DryRun is set,
// nothing changes, and it prints what would move.
func changeCluster(c *cobra.Command, g *cli.Globals, r *flotillav1.ChangeClusterRequest, describe func(*flotillav1.ChangeClusterResponse) string) error {
	response, err := g.Cluster.ChangeCluster(c.Context(), r)
	if err != nil {
		return err
	}
	if r.DryRun {
		response.Foresight.Steps = nil
		forecast := cli.ToForesightJSON(response.Foresight)
		g.Order.Forecast = &forecast
		return printForecast(c.OutOrStdout(), response.Foresight)
	}
	g.Order.Config, g.Order.Move = response.ConfigNum, response.MoveId
	fmt.Fprintln(c.OutOrStdout(), describe(response))
	if response.GroupsFixed {
		fmt.Fprintln(c.ErrOrStderr(), `flotilla: the number of groups is now fixed; "flotilla settings set groups auto" hands it back to the cluster`)
	}
	return nil
}

func dryRunFlag(c *cobra.Command) *bool {
	return c.Flags().Bool("dry-run", false, "change nothing; only print what would move")
}

func newAddGroupCommand(g *cli.Globals) *cobra.Command {
	add := &cobra.Command{
		Use:   "add [N]",
		Short: "Add groups, which take over their share of the shards",
		Long: `Add N groups, by default one. The planner places their replicas and moves
shards to them from the other groups. Clients are served during the moves.

The command does not wait for the moves, unless you use --wait. More groups
spread the load over more cores and disks.

A cluster whose setting "groups" is auto adds groups by itself. This command and
"flotilla group remove" change that setting to fixed.`,
		Example: `  flotilla group add --dry-run
  flotilla group add 2 --wait`,
		Args: cli.CheckArgs,
	}
	dryRun := dryRunFlag(add)
	add.RunE = func(c *cobra.Command, args []string) error {
		n := uint64(1)
		if len(args) == 1 {
			var err error
			n, err = cli.ParseNumber("N", args[0])
			if err != nil {
				return err
			}
		}
		if n == 0 || n > 256 {
			return cli.Usagef("N %d: want a number from 1 to 256", n)
		}
		m, err := g.Cluster.Map(c.Context())
		if err != nil {
			return err
		}
		r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_AddGroups{AddGroups: uint32(n)}, DryRun: *dryRun, Config: m.ConfigNum}
		return changeCluster(c, g, r, func(response *flotillav1.ChangeClusterResponse) string {
			g.Order.Groups = response.Groups
			g.Pursue(goal.GroupsFilled(response.Groups))
			return fmt.Sprintf("added %s: %s (config %d); flotilla move list shows the moves", phrase.Count(len(response.Groups), "group"), idsText(response.Groups), response.ConfigNum)
		})
	}
	return cli.AsOrder(g, add, "the new groups have their shards")
}

func newRemoveGroupCommand(g *cli.Globals) *cobra.Command {
	remove := &cobra.Command{
		Use:   "remove GROUP",
		Short: "Move a group's shards to other groups, then delete the group",
		Long: `Move all shards of GROUP to the other groups, then delete it. No data is lost,
and clients are served during the moves. The number of the group is never used
again.

The command does not wait for the moves, unless you use --wait. Only
"flotilla move cancel --all" ends a removal.

If all replicas of the group are lost, its shards cannot move. Then recreate
them without their keys, with "flotilla shard remake --group GROUP".`,
		Args: cli.CheckArgs,
	}
	dryRun := dryRunFlag(remove)
	remove.RunE = func(c *cobra.Command, args []string) error {
		id, err := cli.ParseNumber("GROUP", args[0])
		if err != nil {
			return err
		}
		r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RemoveGroup{RemoveGroup: id}, DryRun: *dryRun}
		g.Order.Groups = []uint64{id}
		g.Pursue(goal.GroupRemoved(id))
		return changeCluster(c, g, r, func(response *flotillav1.ChangeClusterResponse) string {
			return fmt.Sprintf("group %d is being removed (config %d); flotilla move list shows the moves", id, response.ConfigNum)
		})
	}
	return cli.AsOrder(g, remove, "the group is deleted")
}

func newTransferCommand(g *cli.Globals) *cobra.Command {
	return cli.AsOrder(g, &cobra.Command{
		Use:   "transfer-leader GROUP NODE",
		Short: "Make a node the leader of a group",
		Long: `Make NODE (id or name) the leader of GROUP. The node must have a voting replica
of the group. The planner keeps the number of leaders on each node even, so it
may choose another leader later.`,
		Example: "  flotilla group transfer-leader 3 n2",
		Args:    cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			group, err := cli.ParseNumber("GROUP", args[0])
			if err != nil {
				return err
			}
			node, err := g.Cluster.Node(c.Context(), args[1])
			if err != nil {
				return err
			}
			_, err = admin.Call(c.Context(), &g.Cluster, flotillav1.ClusterClient.Execute, &flotillav1.ExecuteRequest{Group: group,
				Operation: &flotillav1.ExecuteRequest_TransferLeader{TransferLeader: &flotillav1.TransferLeader{ToNode: node.GetId()}}})
			if err != nil {
				return err
			}
			fmt.Fprintf(c.OutOrStdout(), "node %d will lead group %d\n", node.GetId(), group)
			g.Order.Groups, g.Order.Nodes = []uint64{group}, []uint64{node.GetId()}
			g.Pursue(goal.Leader(group, node.GetId()))
			return nil
		},
	}, "the node leads the group")
}

func newRemoveNodeCommand(g *cli.Globals) *cobra.Command {
	remove := &cobra.Command{
		Use:   "remove NODE",
		Short: "Remove a drained or failed node from the cluster for good",
		Long: `Remove NODE (id or name) from the cluster for good. There are two cases:

  The node is up. Run "flotilla node drain" first; the node must have no
  replicas left.

  The node is down and will not come back. Nothing is lost: its replicas are
  rebuilt on other nodes from the remaining copies. If there are not enough
  other nodes, this happens when you add one. The command is refused if a group
  has no majority without the node: then bring the node back, or see
  "flotilla group recover --help". If all other replicas of one of its groups
  are damaged, it may have the last readable copy, and you need --accept-loss.

A removal cannot be undone. To use the machine again, empty its data directory
and start it as a new node; it may have the same name. A node that has only lost
its disk needs no removal: it takes its old name after replace-after.`,
		Example: "  flotilla node remove n3 --wait",
		Args:    cli.CheckArgs,
	}
	dryRun := dryRunFlag(remove)
	cli.AddYesFlag(remove)
	acceptLoss := remove.Flags().Bool("accept-loss", false, "remove the node even if it may have the last readable copy of some data")
	remove.RunE = func(c *cobra.Command, args []string) error {
		node, err := g.Cluster.Node(c.Context(), args[0])
		if err != nil {
			return err
		}
		r := &flotillav1.ChangeClusterRequest{
			Change: &flotillav1.ChangeClusterRequest_RemoveNode{RemoveNode: node.GetId()}, DryRun: *dryRun, AcceptLoss: *acceptLoss,
		}
		g.Order.Nodes = []uint64{node.GetId()}
		g.Pursue(goal.Replaced(node.GetId()))
		if err := cli.ConfirmIfRisky(c, g, report.Order{LeavingNodes: g.Order.Nodes}); err != nil {
			return err
		}
		return changeCluster(c, g, r, func(*flotillav1.ChangeClusterResponse) string {
			return fmt.Sprintf("node %d (%s) is removed", node.GetId(), node.GetName())
		})
	}
	return cli.AsOrder(g, remove, "all replicas of the node are on other nodes")
}

func idsText(ids []uint64) string { return cmp.Or(phrase.IDs(ids), "-") }

package managecmd

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
)

func newMoveReplicaCommand(g *cli.Globals) *cobra.Command {
	move := &cobra.Command{
		Use:   "move-replica GROUP FROM TO",
		Short: "Move one replica of a group to another node and pin it there",
		Long: `Move the replica of GROUP from the node FROM to the node TO (ids or names). The
group keeps all its replicas until the new one is complete, and no request
fails. The order is refused if TO lacks room, if the group would be spread over
fewer zones, or if it would leave the leader-zone. You can repeat it.

The replica is pinned: balancing leaves it on TO, and gives the group no new
replica on FROM. It may move replicas of other groups instead. The pin ends if
you run "flotilla group unpin", or if TO is drained or lost.
"flotilla explain group GROUP" shows it.`,
		Example: "  flotilla group move-replica 3 n2 n5 --wait",
		Args:    cli.CheckArgs,
	}
	dryRun := dryRunFlag(move)
	move.RunE = func(c *cobra.Command, args []string) error {
		group, err := cli.ParseNumber("GROUP", args[0])
		if err != nil {
			return err
		}
		m, err := g.Cluster.Map(c.Context())
		if err != nil {
			return err
		}
		from, err := admin.FindNode(m.Nodes, args[1])
		if err != nil {
			return err
		}
		to, err := admin.FindNode(m.Nodes, args[2])
		if err != nil {
			return err
		}
		g.Order.Groups, g.Order.Nodes = []uint64{group}, []uint64{from.Id, to.Id}
		g.Pursue(goal.Replica(group, from.Id, to.Id))
		change := &flotillav1.ChangeClusterRequest_MoveReplica{MoveReplica: &flotillav1.MoveReplica{Group: group, FromNode: from.Id, ToNode: to.Id}}
		return changeCluster(c, g, &flotillav1.ChangeClusterRequest{Change: change, DryRun: *dryRun}, func(*flotillav1.ChangeClusterResponse) string {
			if hasVotingReplica(m, group, to.Id) {
				return fmt.Sprintf("nothing moves: group %d has a replica on node %d (%s), which is pinned there, and none on node %d (%s)",
					group, to.Id, to.Name, from.Id, from.Name)
			}
			return fmt.Sprintf("a replica of group %d is pinned to node %d (%s) instead of node %d (%s)", group, to.Id, to.Name, from.Id, from.Name)
		})
	}
	return cli.AsOrder(g, move, "the replica has moved")
}

// hasVotingReplica reports whether a group has a voter on a node.
func hasVotingReplica(m *flotillav1.ShardMap, group, node uint64) bool {
	return slices.ContainsFunc(m.Groups, func(g *flotillav1.Group) bool { return g.Id == group && goal.HasVoter(g, node) })
}

func newUnpinReplicasCommand(g *cli.Globals) *cobra.Command {
	unpin := &cobra.Command{
		Use:   "unpin GROUP",
		Short: "Unpin the replicas of a group, so that the planner may move them",
		Long: `Unpin the replicas that "flotilla group move-replica" has pinned. If one of them
has not moved yet, its copy ends, and the replica stays where it is.`,
		Args: cli.CheckArgs,
	}
	dryRun := dryRunFlag(unpin)
	unpin.RunE = func(c *cobra.Command, args []string) error {
		group, err := cli.ParseNumber("GROUP", args[0])
		if err != nil {
			return err
		}
		config, err := admin.Call(c.Context(), &g.Cluster, flotillav1.ClusterClient.GetConfig, new(flotillav1.GetConfigRequest))
		if err != nil {
			return err
		}
		g.Order.Groups = []uint64{group}
		pursueEndOfCopies(g, copyOfPin(config.Pins, group))
		r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_UnpinReplicas{UnpinReplicas: group}, DryRun: *dryRun}
		return changeCluster(c, g, r, func(*flotillav1.ChangeClusterResponse) string {
			return fmt.Sprintf("the replicas of group %d are unpinned: the planner may move them", group)
		})
	}
	return cli.AsOrder(g, unpin, "the copy of a replica that had not moved yet has ended")
}

// copyOfPin selects the learner that an order for a replica of the group has added.
func copyOfPin(pins *flotillav1.Pins, group uint64) func(*flotillav1.Group, *flotillav1.GroupMember) bool {
	return func(g *flotillav1.Group, learner *flotillav1.GroupMember) bool {
		isItsOrder := func(m *flotillav1.MoveReplica) bool { return m.Group == group && m.ToNode == learner.NodeId }
		return g.Id == group && slices.ContainsFunc(pins.GetMoving(), isItsOrder)
	}
}

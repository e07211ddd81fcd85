package managecmd

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

func newMaintainCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "maintain NODE",
		Short: "Let a node be down for a while without moving its data",
		Long: `Put NODE (id or name) in maintenance. Other nodes take over its leaderships. It
keeps its replicas while it is down, gets no new ones, and its crashes do not
count toward probation. The command says what one more failure would stop.

The order is refused if a group would have no majority without this node, the
other nodes in maintenance and those that are down. So scripts that stop a node
only after this command cannot stop a majority, even if they run at once.

The maintenance ends after --for, or with --end. Repeat the command to set
another end. If the node has been down for replace-after at the end, its
replicas are rebuilt on other nodes at once. "flotilla status --check" fails
while the node is down.`,
		Example: `  flotilla node maintain n3 --for 2h --wait && systemctl stop flotilla
  flotilla node maintain n3 --end`,
		Args: cli.CheckArgs,
	}
	length := command.Flags().Duration("for", 0, "end the maintenance after this time, from 1s to 168h")
	end := command.Flags().Bool("end", false, "end the maintenance now")
	dryRun := dryRunFlag(command)
	command.RunE = func(c *cobra.Command, args []string) error {
		if c.Flags().Changed("for") == *end {
			return cli.Usagef("want either --for with a time such as 2h, or --end")
		}
		if !*end && (*length < limits.MaintenanceMin || *length > limits.MaintenanceMax) {
			return cli.Usagef("--for %v: want %v to %.0fh", *length, limits.MaintenanceMin, limits.MaintenanceMax.Hours())
		}
		node, err := g.Cluster.Node(c.Context(), args[0])
		if err != nil {
			return err
		}
		g.Order.Nodes = []uint64{node.Id}
		order := &flotillav1.MaintainNode{Node: node.Id, ForMs: length.Milliseconds(), End: *end}
		r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_MaintainNode{MaintainNode: order}, DryRun: *dryRun}
		var before *flotillav1.NodeStatus
		if !*dryRun {
			s, err := g.Cluster.Status(c.Context(), false /* shards */)
			if err != nil {
				fmt.Fprintln(c.ErrOrStderr(), "flotilla: cannot tell whether the node was in maintenance:", admin.OneLine(err))
			}
			if wait, _ := c.Flags().GetBool("wait"); wait && !*end && err == nil {
				if obstacles := report.LastingObstacles(s, node.Id, time.Now()); len(obstacles) > 0 {
					return fmt.Errorf("--wait cannot succeed, so nothing was changed: %s. Fix this first", obstacles[0])
				}
			}
			before = findNodeStatus(s, node.Id)
		}
		if *end {
			return changeCluster(c, g, r, func(*flotillav1.ChangeClusterResponse) string { return maintenanceEndText(node, before) })
		}
		return beginMaintenance(c, g, r, node, before)
	}
	return cli.AsOrder(g, command, "the node leads no group, and can stop")
}

func beginMaintenance(c *cobra.Command, g *cli.Globals, r *flotillav1.ChangeClusterRequest, node *flotillav1.Node, before *flotillav1.NodeStatus) error {
	id, length := node.Id, time.Duration(r.GetMaintainNode().GetForMs())*time.Millisecond
	g.Pursue(goal.ReadyToStop(id))
	err := changeCluster(c, g, r, func(*flotillav1.ChangeClusterResponse) string {
		text := fmt.Sprintf("node %d (%s) is in maintenance for %v", id, report.Printable(node.Name), length)
		if end := report.MaintenanceEnd(before); end != "" {
			text += "; this replaces its maintenance until " + end
		}
		return text
	})
	if err != nil {
		return err
	}
	// The status comes after the order, so that it includes every maintenance that was accepted earlier.
	s, err := cli.GetSteadyStatus(c.Context(), g, nil)
	if err != nil {
		// The order has taken effect, so the command must not fail.
		fmt.Fprintln(c.ErrOrStderr(), "flotilla: cannot tell what one more failure would stop:", admin.OneLine(err))
		return nil
	}
	g.Order.Until = report.MaintenanceEnd(findNodeStatus(s, id))
	if g.Order.Until != "" && !r.DryRun {
		fmt.Fprintln(c.OutOrStdout(), "the maintenance ends at", g.Order.Until)
	}
	fmt.Fprintln(c.OutOrStdout(), report.Printable(report.NextFailureText(s, id)))
	return nil
}

// findNodeStatus returns nil if the status is nil or lacks the node.
func findNodeStatus(s *flotillav1.ClusterStatus, id uint64) *flotillav1.NodeStatus {
	for _, n := range s.GetNodes() {
		if n.Node.GetId() == id {
			return n
		}
	}
	return nil
}

// maintenanceEndText says what --end has done. The node's status before the order is nil if it is unknown.
func maintenanceEndText(n *flotillav1.Node, before *flotillav1.NodeStatus) string {
	text := fmt.Sprintf("node %d (%s) ", n.Id, report.Printable(n.Name))
	switch end := report.MaintenanceEnd(before); {
	case before == nil:
		text += "is not in maintenance now"
	case end == "":
		text += "was not in maintenance"
	default:
		text += "is no longer in maintenance, which would have lasted until " + end
	}
	if n.State == "down" {
		text += "; it is down, so replace-after applies, counted from when it stopped"
	}
	return text
}

package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	levels "github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/goal"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newMaintainCommand(g *globals) *cobra.Command {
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
		Args: checkArgs,
	}
	length := command.Flags().Duration("for", 0, "end the maintenance after this time, from 1s to 168h")
	end := command.Flags().Bool("end", false, "end the maintenance now")
	dryRun := dryRunFlag(command)
	command.RunE = func(c *cobra.Command, args []string) error {
		if c.Flags().Changed("for") == *end {
			return usagef("want either --for with a time such as 2h, or --end")
		}
		if !*end && (*length < limits.MaintenanceMin || *length > limits.MaintenanceMax) {
			return usagef("--for %v: want %v to %.0fh", *length, limits.MaintenanceMin, limits.MaintenanceMax.Hours())
		}
		m, err := g.cluster.Map(c.Context())
		if err != nil {
			return err
		}
		if m.Level < levels.Level7 {
			return needsLevel(levels.Level7, "maintenance", m)
		}
		node, err := admin.FindNode(m.Nodes, args[0])
		if err != nil {
			return err
		}
		g.order.Nodes = []uint64{node.Id}
		order := &flotillav1.MaintainNode{Node: node.Id, ForMs: length.Milliseconds(), End: *end}
		r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_MaintainNode{MaintainNode: order}, DryRun: *dryRun}
		if *end {
			return changeCluster(c, g, r, func(*flotillav1.ChangeClusterResponse) string { return maintenanceEndText(node) })
		}
		return beginMaintenance(c, g, r, node)
	}
	return asOrder(g, command, "the node leads no group, and can stop")
}

func beginMaintenance(c *cobra.Command, g *globals, r *flotillav1.ChangeClusterRequest, node *flotillav1.Node) error {
	id, length := node.Id, time.Duration(r.GetMaintainNode().GetForMs())*time.Millisecond
	g.pursue(goal.ReadyToStop(id))
	err := changeCluster(c, g, r, func(*flotillav1.ChangeClusterResponse) string {
		return fmt.Sprintf("node %d (%s) is in maintenance for %v", id, report.Printable(node.Name), length)
	})
	if err != nil {
		return err
	}
	// The status comes after the order, so that it includes every maintenance that was accepted earlier.
	s, err := getSteadyStatus(c.Context(), g, nil)
	if err != nil {
		// The order has taken effect, so the command must not fail.
		fmt.Fprintln(c.ErrOrStderr(), "flotilla: cannot tell what one more failure would stop:", admin.OneLine(err))
		return nil
	}
	if i := slices.IndexFunc(s.Nodes, func(n *flotillav1.NodeStatus) bool { return n.Node.GetId() == id }); i >= 0 {
		g.order.Until = report.MaintenanceEnd(s.Nodes[i])
	}
	fmt.Fprintln(c.OutOrStdout(), report.Printable(report.NextFailureText(s, id)))
	return nil
}

func maintenanceEndText(n *flotillav1.Node) string {
	text := fmt.Sprintf("node %d (%s) is not in maintenance now", n.Id, report.Printable(n.Name))
	if n.State == "down" {
		text += "; it is down, so replace-after applies, counted from when it stopped"
	}
	return text
}

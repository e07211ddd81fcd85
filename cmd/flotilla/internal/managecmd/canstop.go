package managecmd

import (
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/inspectcmd"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// CanStopJSON is the result of node can-stop.
type CanStopJSON struct {
	report.StopVerdict
	// Nodes has the names of the nodes that were assumed to stop, besides those in maintenance.
	Nodes []string `json:"nodes"`
}

func newCanStopCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "can-stop [NODE...]",
		Short: "Check that all groups keep serving if these nodes stop",
		Long: `Exit with 0 if every group keeps a caught-up, healthy majority without these
nodes (ids or names), and otherwise with 1. The command changes nothing.

A replica does not count if it is damaged or behind, or if its node is down, is
not ready, has no disk space or could not restart. The check also fails if one
of these nodes could not start again, unless it is drained. With --zone, nodes
without a zone count as stopped too, because they may be in that zone.

Nodes in maintenance count as stopped, even if they run. The check reserves
nothing: stop the nodes at once. If two scripts may stop nodes at the same time,
use "flotilla node maintain".`,
		Example: `  flotilla status --check && flotilla node can-stop n3 && systemctl restart flotilla
  flotilla node can-stop --zone eu-1a --wait 10m`,
		Args: cli.CheckArgs,
	}
	zones := command.Flags().StringArray("zone", nil, "all nodes of this `ZONE`; may be repeated")
	wait := command.Flags().Duration("wait", 0, "wait up to this long until the nodes can stop")
	g.AddOutputFlag(command)
	command.RunE = func(c *cobra.Command, args []string) error {
		if len(args)+len(*zones) == 0 || slices.Contains(*zones, "") {
			return cli.Usagef("want a NODE, or --zone with the name of a zone")
		}
		if err := cli.CheckNotNegative("--wait", *wait); err != nil {
			return err
		}
		var result CanStopJSON
		err := cli.AwaitStatus(c, g, *wait, func(s *flotillav1.ClusterStatus) (obstacles []string, err error) {
			result, err = canStop(s, args, *zones)
			return result.Obstacles, err
		})
		if err != nil {
			return err
		}
		if err := printCanStop(c.OutOrStdout(), g.Output, result); err != nil || result.OK {
			return err
		}
		return cli.ErrSilent
	}
	return command
}

// canStop decides whether the named nodes, and all nodes in the zones, can stop together. It looks the names up in the
// status instead of the map, so that it works without the config group.
func canStop(s *flotillav1.ClusterStatus, names, zones []string) (result CanStopJSON, _ error) {
	nodes := report.ConvertAll(s.Nodes, (*flotillav1.NodeStatus).GetNode)
	var ids, unzoned []uint64
	for _, name := range names {
		n, err := admin.FindNode(nodes, name)
		if err != nil {
			return result, err
		}
		ids = append(ids, n.Id)
	}
	for _, zone := range zones {
		zoneNodes := report.NodesIn(s, zone)
		if len(zoneNodes) == 0 {
			return result, fmt.Errorf("no node is in zone %s: see flotilla node list", report.Printable(zone))
		}
		ids = append(ids, zoneNodes...)
		unzoned = report.NodesIn(s, "")
	}
	ids = append(ids, unzoned...)
	result.StopVerdict = report.CanStop(s, ids, time.Now())
	for _, id := range unzoned {
		result.Warnings = append(result.Warnings, report.NodeText(s, id)+" has no zone, so it counts as stopped")
	}
	for _, n := range nodes {
		if slices.Contains(ids, n.GetId()) {
			result.Nodes = append(result.Nodes, n.GetName())
		}
	}
	return result, nil
}

func printCanStop(out io.Writer, format string, r CanStopJSON) error {
	if format == "json" {
		return cli.WriteJSON(out, r)
	}
	verdict := "cannot stop now"
	if r.OK {
		verdict = "can stop: every group keeps a healthy majority"
	}
	fmt.Fprintln(out, report.Printable(cli.JoinWords(r.Nodes, "and")), verdict)
	return inspectcmd.PrintProblems(out, r.Obstacles, r.Warnings)
}

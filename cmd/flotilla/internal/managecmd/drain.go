package managecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newDrainCommand(g *cli.Globals) *cobra.Command {
	drain := &cobra.Command{
		Use:   "drain [NODE...]",
		Short: "Move all replicas off nodes, so that you can stop them",
		Long: `Move all replicas and leaderships of each NODE (id or name), or of all nodes in
--zone, to other nodes. The nodes keep serving until they have moved, and no
request fails. Enough other nodes must be up to hold the replicas, and their
disks must have room. Otherwise no node is drained. You can repeat the command.

The command does not wait for the replicas to move, unless you use --wait.
"flotilla node list" shows how many are left. When there are none, stop the node
and remove it with "flotilla node remove", or keep it and end the drain with
--back. That also ends the copies of a drain that is still running.

You do not need a drain for an upgrade: just restart the node. For longer work,
see "flotilla node maintain".`,
		Example: `  flotilla node drain n3 n4 --wait
  flotilla node drain --zone west --dry-run
  flotilla node drain n3 --back`,
		Args: cli.CheckArgs,
	}
	dryRun := dryRunFlag(drain)
	cli.AddYesFlag(drain)
	back := drain.Flags().Bool("back", false, "end the drain and its copies, so that the nodes get replicas again")
	zones := drain.Flags().StringArray("zone", nil, "drain all nodes that are now in this `ZONE`")
	drain.RunE = func(c *cobra.Command, args []string) error {
		if (len(args) == 0) == (len(*zones) == 0) {
			return cli.Usagef("want either NODE or --zone; usage: flotilla node drain NODE..., or --zone ZONE")
		}
		m, err := g.Cluster.Map(c.Context())
		if err != nil {
			return err
		}
		nodes, err := selectNodes(m, args, *zones)
		if err != nil {
			return err
		}
		ids := report.ConvertAll(nodes, (*flotillav1.Node).GetId)
		r := drainRequest(ids, *back)
		r.DryRun, g.Order.Nodes = *dryRun, ids
		state := "is being drained"
		if *back {
			state = "is no longer being drained"
			pursueEndOfCopies(g, copiesOfDrain(nodes))
		} else {
			g.Pursue(goal.Drained(ids...))
			if err := cli.ConfirmIfRisky(c, g, report.Order{LeavingNodes: ids}); err != nil {
				return err
			}
		}
		return changeCluster(c, g, r, func(*flotillav1.ChangeClusterResponse) string {
			return strings.Join(report.ConvertAll(nodes, func(n *flotillav1.Node) string { return fmt.Sprintf("node %d (%s) %s", n.Id, n.Name, state) }), "\n")
		})
	}
	return cli.AsOrder(g, drain, "all replicas of the nodes are on other nodes")
}

// copiesOfDrain selects the learners that the end of a drain abandons. The nodes must be from before that order.
func copiesOfDrain(nodes []*flotillav1.Node) func(*flotillav1.Group, *flotillav1.GroupMember) bool {
	isDrained := make(map[uint64]bool)
	for _, n := range nodes {
		isDrained[n.Id] = n.State == "draining"
	}
	return func(group *flotillav1.Group, _ *flotillav1.GroupMember) bool {
		return slices.ContainsFunc(group.Members, func(m *flotillav1.GroupMember) bool { return !m.Learner && isDrained[m.NodeId] })
	}
}

// pursueEndOfCopies makes --wait wait for the selected learners among those that exist right after the order.
func pursueEndOfCopies(g *cli.Globals, isSelected func(*flotillav1.Group, *flotillav1.GroupMember) bool) {
	g.Order.Await = func(ctx context.Context, stderr io.Writer) error {
		m, err := g.Cluster.Map(ctx)
		if err != nil {
			return err
		}
		return cli.AwaitGoal(ctx, g, goal.CopiesEnded(m, isSelected), stderr)
	}
}

// selectNodes returns the named nodes and those in the zones, sorted by ID.
func selectNodes(m *flotillav1.ShardMap, names, zones []string) (nodes []*flotillav1.Node, err error) {
	for _, name := range names {
		n, err := admin.FindNode(m.Nodes, name)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
	}
	for _, zone := range zones {
		inZone := slices.DeleteFunc(slices.Clone(m.Nodes), func(n *flotillav1.Node) bool { return n.Zone != zone })
		if zone == "" {
			return nil, cli.Usagef("--zone is empty: want the name of a zone")
		}
		if len(inZone) == 0 {
			known := slices.Compact(slices.Sorted(slices.Values(report.ConvertAll(m.Nodes, (*flotillav1.Node).GetZone))))
			return nil, fmt.Errorf("no node is in zone %q; the zones are %q", zone, known)
		}
		nodes = append(nodes, inZone...)
	}
	slices.SortFunc(nodes, func(a, b *flotillav1.Node) int { return cmp.Compare(a.Id, b.Id) })
	return slices.Compact(nodes), nil
}

// drainRequest returns the request that begins or ends a drain.
func drainRequest(nodes []uint64, back bool) *flotillav1.ChangeClusterRequest {
	r := new(flotillav1.ChangeClusterRequest)
	switch {
	case len(nodes) == 1 && back:
		r.Change = &flotillav1.ChangeClusterRequest_UndrainNode{UndrainNode: nodes[0]}
	case len(nodes) == 1:
		r.Change = &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: nodes[0]}
	default:
		r.Change = &flotillav1.ChangeClusterRequest_DrainNodes{DrainNodes: &flotillav1.DrainNodes{Nodes: nodes, Back: back}}
	}
	return r
}

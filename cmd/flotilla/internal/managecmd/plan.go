package managecmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/inspectcmd"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// planFlags describe the change that flotilla plan assumes.
type planFlags struct {
	addNodes    uint8
	zones       []string
	lose        []string
	drain       []string
	addGroups   uint16
	removeGroup uint64
}

func NewPlanCommand(g *cli.Globals) *cobra.Command {
	var f planFlags
	plan := &cobra.Command{
		Use:   "plan",
		Short: "Show what a change would move, without changing anything",
		Long: `Show which shards, replicas and leaders would move if nodes joined or failed, a
node were drained, or groups were added or removed, and how many bytes would be
copied. Nothing is changed. New nodes are assumed to be like a typical node of the cluster.
The table names only the first few shards that each group would give to
another; -o json lists all.

--what-if is required. --add-nodes and --lose can be combined with each other
and with one of --drain, --add-groups and --remove-group.`,
		Example: `  flotilla plan --what-if --add-nodes 1
  flotilla plan --what-if --drain n3
  flotilla plan --what-if --lose 2 --steps`,
		Args: cli.CheckArgs,
	}
	flags := plan.Flags()
	whatIf := flags.Bool("what-if", false, "required: the other flags describe a change that is only assumed")
	flags.Uint8Var(&f.addNodes, "add-nodes", 0, "assume that this many nodes join")
	flags.StringSliceVar(&f.zones, "zone", nil, "zones of the nodes in --add-nodes, in order; the last one applies to the rest")
	flags.StringSliceVar(&f.lose, "lose", nil, "assume that these nodes (ids or names) fail for good")
	flags.StringSliceVar(&f.drain, "drain", nil, "assume that each `NODE` (id or name) of this list is drained")
	flags.Uint16Var(&f.addGroups, "add-groups", 0, "assume that this many groups are added")
	flags.Uint64Var(&f.removeGroup, "remove-group", 0, "assume that this `GROUP` is removed")
	steps := flags.Bool("steps", false, "also print each step of the planner with its reason")
	plan.RunE = func(c *cobra.Command, _ []string) error {
		if !*whatIf {
			return cli.Usagef("missing --what-if; for what the planner is really doing, see flotilla events")
		}
		r, err := f.request(c.Context(), g)
		if err != nil {
			return err
		}
		response, err := admin.Call(c.Context(), &g.Cluster, flotillav1.ClusterClient.ChangeCluster, r)
		if err != nil {
			return err
		}
		if f.addNodes > 0 && len(f.zones) == 0 {
			warnIfZonesAreNeeded(c, g)
		}
		if !*steps {
			response.Foresight.Steps = nil
		}
		if g.Output == "json" {
			return cli.WriteJSON(c.OutOrStdout(), cli.ToForesightJSON(response.Foresight))
		}
		return printForecast(c.OutOrStdout(), response.Foresight)
	}
	g.AddOutputFlag(plan)
	return plan
}

// warnIfZonesAreNeeded warns that assumed nodes without a zone do not suit a cluster with zones.
func warnIfZonesAreNeeded(c *cobra.Command, g *cli.Globals) {
	m, err := g.Cluster.Map(c.Context())
	if err == nil && slices.ContainsFunc(m.Nodes, func(n *flotillav1.Node) bool { return n.Zone != "" && n.State != "removed" }) {
		fmt.Fprintln(c.ErrOrStderr(), "flotilla: warning: the cluster has zones, so new nodes without one may get no replicas: add --zone")
	}
}

// request returns the dry run that the flags describe. It resolves node names through the cluster.
func (f *planFlags) request(ctx context.Context, g *cli.Globals) (*flotillav1.ChangeClusterRequest, error) {
	changes := min(1, len(f.drain))
	if f.addGroups > 0 {
		changes++
	}
	if f.removeGroup > 0 {
		changes++
	}
	if changes > 1 {
		return nil, cli.Usagef("want only one of --drain, --add-groups and --remove-group")
	}
	if changes == 0 && len(f.lose) == 0 && f.addNodes == 0 {
		return nil, cli.Usagef("--what-if needs a change: --add-nodes, --lose, --drain, --add-groups or --remove-group")
	}
	r := &flotillav1.ChangeClusterRequest{DryRun: true}
	switch {
	case f.addGroups > 0:
		r.Change = &flotillav1.ChangeClusterRequest_AddGroups{AddGroups: uint32(f.addGroups)}
	case f.removeGroup > 0:
		r.Change = &flotillav1.ChangeClusterRequest_RemoveGroup{RemoveGroup: f.removeGroup}
	case len(f.drain) > 0:
		m, err := g.Cluster.Map(ctx)
		if err != nil {
			return nil, err
		}
		nodes, err := selectNodes(m, f.drain, nil)
		if err != nil {
			return nil, err
		}
		r.Change = drainRequest(report.ConvertAll(nodes, (*flotillav1.Node).GetId), false /* back */).Change
	}
	for _, name := range f.lose {
		node, err := g.Cluster.Node(ctx, name)
		if err != nil {
			return nil, err
		}
		r.LoseNodes = append(r.LoseNodes, node.GetId())
	}
	for i := range int(f.addNodes) {
		zone := ""
		if len(f.zones) > 0 {
			zone = f.zones[min(i, len(f.zones)-1)]
		}
		r.AddNodes = append(r.AddNodes, zone)
	}
	return r, nil
}

// printForecast prints what would move.
func printForecast(out io.Writer, f *flotillav1.Foresight) error {
	replicas := 0
	for _, r := range f.Replicas {
		for _, n := range r.After {
			if !slices.Contains(r.Before, n) {
				replicas++
			}
		}
	}
	fmt.Fprintf(out, "%s, %s and %s would move\n", phrase.Count(len(f.Shards), "shard"), phrase.Count(replicas, "replica"), phrase.Count(len(f.Leaders), "leader"))
	if err := printNodeChanges(out, f); err != nil {
		return err
	}
	if len(f.Shards) > 0 {
		fmt.Fprintln(out)
		if err := printShardChanges(out, f.Shards); err != nil {
			return err
		}
	}
	if len(f.Replicas) > 0 {
		fmt.Fprintln(out)
		t := cli.NewTable(out, "group", "nodes now", "nodes then")
		for _, r := range f.Replicas {
			t.Row(r.Group, idsText(r.Before), idsText(r.After))
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	if len(f.Leaders) > 0 {
		fmt.Fprintln(out)
		t := cli.NewTable(out, "group", "leader now", "leader then")
		for _, l := range f.Leaders {
			t.Row(l.Group, cli.IDText(l.From), cli.IDText(l.To))
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	if len(f.Steps) > 0 {
		fmt.Fprintln(out)
	}
	for _, step := range f.Steps {
		fmt.Fprintf(out, "step: %s\n", step)
	}
	if len(f.WaitingFor) > 0 {
		fmt.Fprintln(out)
	}
	for _, what := range f.WaitingFor {
		fmt.Fprintf(out, "afterwards: %s\n", what)
	}
	return nil
}

// printNodeChanges prints how much would be copied, and what the nodes would store.
func printNodeChanges(out io.Writer, f *flotillav1.Foresight) error {
	if f.CopiedBytes == 0 {
		return nil
	}
	fmt.Fprintf(out, "about %s would be copied\n\n", bytesize.Text(f.CopiedBytes))
	t := cli.NewTable(out, "node", "name", "stores now", "stores then", "disk")
	for _, n := range f.Nodes {
		t.Row(n.NodeId, n.Name, inspectcmd.SizeCell(n.BytesBefore), inspectcmd.SizeCell(n.BytesAfter), inspectcmd.SizeCell(n.DiskTotal))
	}
	return t.Flush()
}

// routeRangesMax limits the shards and ranges of shards that a row names. The JSON output has all.
const routeRangesMax = 4

// printShardChanges prints a row for each pair of groups between which shards would move.
func printShardChanges(out io.Writer, shards []*flotillav1.ShardChange) error {
	type route struct{ from, to uint64 }
	shardsByRoute := make(map[route][]uint64)
	var routes []route
	for _, s := range shards {
		r := route{s.From, s.To}
		if shardsByRoute[r] == nil {
			routes = append(routes, r)
		}
		shardsByRoute[r] = append(shardsByRoute[r], s.Shard)
	}
	t := cli.NewTable(out, "from group", "to group", "count", "shards")
	for _, r := range routes {
		ranges := strings.Fields(idsText(shardsByRoute[r]))
		if len(ranges) > routeRangesMax {
			ranges = append(ranges[:routeRangesMax], "...")
		}
		t.Row(r.from, r.to, len(shardsByRoute[r]), strings.Join(ranges, " "))
	}
	return t.Flush()
}

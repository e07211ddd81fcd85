package managecmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	levels "github.com/flotilla-kv/flotilla/internal/protocol"
)

func NewUpgradeCommand(g *cli.Globals) *cobra.Command {
	return cli.NewParentCommand("upgrade", "Finish an upgrade to a new release, and show what it waits for",
		`To upgrade a cluster, restart its nodes one after the other with the new release.
The cluster keeps serving, and you can go back to the earlier release in the
same way. When all nodes run the new release and you will not go back, run
"flotilla upgrade finish". Only then does the cluster use new log and file formats.`,
		newUpgradeStatusCommand(g), cli.AsOrder(g, newUpgradeFinishCommand(g), cli.AlwaysWaits))
}

func newUpgradeStatusCommand(g *cli.Globals) *cobra.Command {
	return cli.WithOutput(g, &cobra.Command{
		Use:   "status",
		Short: "Show the versions of all nodes, and what the upgrade waits for",
		Long: `Show the feature level of the cluster, the level that "flotilla upgrade finish"
would set, the version of each node, and what has to happen first.

SUPPORTS is the highest feature level that the node's version supports. PREPARED
is the level that its files are prepared for: earlier versions refuse to open
them.`,
	}, func(ctx context.Context, g *cli.Globals, _ []string) (*flotillav1.UpgradeStatus, error) {
		return g.Cluster.UpgradeStatus(ctx)
	}, toUpgradeJSON, printUpgrade)
}

func newUpgradeFinishCommand(g *cli.Globals) *cobra.Command {
	var o admin.FinishOptions
	command := &cobra.Command{
		Use:   "finish",
		Short: "Let the cluster use the new formats and features. This cannot be undone",
		Long: `Raise the feature level of the cluster to the highest that its nodes support.
This cannot be undone: afterwards, earlier releases can neither join the cluster
nor open the data directories.

All nodes must run and support the level. If one is down or too old, the command
names it and changes nothing: start it, upgrade it, or remove it from the
cluster.

Feature level 9 refuses certificates without a user. Without TLS, it refuses Go
clients and commands that lack the password of default, if there is one. So the
command also names such clients of the last seven days, and then changes nothing.
Create users for them, or pass --adopt-clients. Without TLS, give them the
password, and pass --force.

The command returns when all groups have the new level, which usually takes less
than a second. It can be repeated at any time. If there is nothing to finish, it
says so and succeeds.`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if o.Timeout <= 0 {
				return cli.Usagef("--timeout %v: want more than 0", o.Timeout)
			}
			before, err := g.Cluster.UpgradeStatus(c.Context())
			if err != nil {
				return err
			}
			if before.Level >= before.Next && len(before.WaitingFor) == 0 {
				fmt.Fprintf(c.OutOrStdout(), "nothing to finish: the cluster has feature level %d, the highest that its nodes support\n", before.Level)
				return nil
			}
			progressBar := cli.NewBar(c.ErrOrStderr())
			var accessChanges []string
			o.OnStatus = func(s *flotillav1.UpgradeStatus) {
				accessChanges = append(accessChanges, s.AccessChanges...)
				if s.Level >= s.Next && len(s.WaitingFor) == 0 {
					return
				}
				progressBar.Show(s.WaitingFor)
			}
			after, err := g.Cluster.FinishUpgrade(c.Context(), o)
			progressBar.Clear()
			for _, change := range accessChanges {
				fmt.Fprintln(c.OutOrStdout(), report.Printable(change))
			}
			if err != nil {
				return err
			}
			fmt.Fprintf(c.OutOrStdout(), "the upgrade is finished: the cluster has feature level %d\nreleases before %s can no longer join it or open its data\n",
				after.Level, levels.Release(after.Level))
			return nil
		},
	}
	command.Flags().DurationVar(&o.Timeout, "timeout", time.Minute, "how long to wait for nodes that are just starting, and for groups")
	command.Flags().BoolVar(&o.AdoptClients, "adopt-clients", false, "create a user for each recent client's certificate that has none, with the rights that it has now")
	command.Flags().BoolVar(&o.Force, "force", false, "finish even if that locks out recent clients")
	return command
}

func printUpgrade(out io.Writer, s *flotillav1.UpgradeStatus) error {
	fmt.Fprintf(out, "feature level %d\n\n", s.Level)
	t := cli.NewTable(out, "node", "name", "version", "supports", "prepared")
	for _, n := range s.Nodes {
		t.Row(n.NodeId, n.Name, cmp.Or(n.Version, "-"), cli.IDText(uint64(n.Highest)), cli.IDText(uint64(n.Prepared)))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(out)
	if s.Level < levels.Serving {
		// The nodes' own advice is to restart them one by one, which would take the groups' majorities away.
		fmt.Fprintf(out, "release %s serves only from feature level %d on, so do not start it node by node: such a node runs no replica, and shows as down\n"+
			"either stop all nodes and start them with it, or first upgrade to %s and run \"flotilla upgrade finish\" with that release\n",
			levels.Release(levels.Highest), levels.Serving, levels.Release(levels.Serving))
		return nil
	}
	for _, what := range s.WaitingFor {
		fmt.Fprintf(out, "waiting for: %s\n", what)
	}
	switch {
	case s.Level < s.Next && len(s.WaitingFor) == 0:
		fmt.Fprintf(out, "all nodes support feature level %d: run \"flotilla upgrade finish\" when you will not go back to the earlier release\n", s.Next)
	case len(s.WaitingFor) == 0:
		fmt.Fprintln(out, "nothing to finish")
	}
	return nil
}

type UpgradeJSON struct {
	Level      uint32           `json:"level"`
	Next       uint32           `json:"next"`
	Nodes      []nodeLevelJSON  `json:"nodes"`
	Groups     []groupLevelJSON `json:"groups"`
	WaitingFor []string         `json:"waiting_for"`
}

type nodeLevelJSON struct {
	ID       uint64 `json:"id"`
	Name     string `json:"name"`
	Version  string `json:"version"`
	Supports uint32 `json:"supports"`
	Prepared uint32 `json:"prepared"`
	Problem  string `json:"problem"`
}

type groupLevelJSON struct {
	ID      uint64 `json:"id"`
	Level   uint32 `json:"level"`
	Problem string `json:"problem"`
}

func toUpgradeJSON(s *flotillav1.UpgradeStatus) UpgradeJSON {
	return UpgradeJSON{Level: s.Level, Next: s.Next,
		Nodes: report.ConvertAll(s.Nodes, func(n *flotillav1.NodeLevel) nodeLevelJSON {
			return nodeLevelJSON{ID: n.NodeId, Name: n.Name, Version: n.Version, Supports: n.Highest, Prepared: n.Prepared, Problem: n.Problem}
		}),
		Groups: report.ConvertAll(s.Groups, func(g *flotillav1.GroupLevel) groupLevelJSON {
			return groupLevelJSON{ID: g.Group, Level: g.Level, Problem: g.Problem}
		}),
		WaitingFor: report.ConvertAll(s.WaitingFor, cli.PlainText)}
}

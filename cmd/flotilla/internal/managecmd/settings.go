package managecmd

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func NewSettingsCommand(g *cli.Globals) *cobra.Command {
	get := func(ctx context.Context, g *cli.Globals, _ []string) (*flotillav1.ClusterSettings, error) {
		return admin.CallSettings(ctx, &g.Cluster, flotillav1.SettingsClient.GetSettings, new(flotillav1.GetSettingsRequest))
	}
	command := cli.WithOutput(g, &cobra.Command{
		Use:   "settings",
		Short: "Show the settings of the cluster, or change one",
		Long: `Show the settings of the cluster. "flotilla settings set" changes one while the
cluster serves.`,
		Example: `  flotilla settings
  flotilla settings set replicas 5`,
	}, get, toSettingsJSON, printSettings)
	command.AddCommand(newSetCommand(g))
	return command
}

func newSetCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "set NAME VALUE",
		Short: "Change a setting of the cluster",
		Long: `Change a setting of the cluster. The command returns when the change is recorded,
and does not wait for the copies that follow from it, unless you use --wait.

  replicas       An odd number up to 9. Groups get or lose replicas. It is
                 refused if there are too few nodes, or too little room.
  groups         auto: the cluster adds and removes groups as nodes and data
                 come and go. fixed: only "flotilla group" does.
  copy-rate      Bytes a second, such as 50MiB, with which a node sends replicas
                 and with which it takes in shards. default: no limit. Copies
                 also slow down by themselves for clients.
  copy-min-rate  Bytes a second, such as 50MiB, below which a node does not slow
                 its copies down for clients, whose requests then take longer.
                 A lower copy-rate wins. off: clients come first.
  replace-after  How long a node must be down before its replicas are rebuilt on
                 other nodes, such as 30m.
  balancing      off: shards, replicas and leaders move only for repairs and for
                 your commands. Running copies continue, and the planner's
                 moves that have not begun are withdrawn.
  leader-zone    The zone for the leaders of groups, or any. Each group gets a
                 replica there.
  rights-timeout A node that has not reached the config group for this long, such
                 as 1m, refuses all users who may not do everything. off: it
                 serves them by the rules that it knows.
  master-name    The name for which Sentinel clients ask. Clients that use the
                 old one no longer find a node.
  verify-every   How often nodes read their files and groups compare their
                 replicas in the background, such as 7d or 12h. off: only
                 "flotilla verify" does.
  notify-keyspace-events
                 The keyspace notifications that Redis clients get: the letters
                 of Redis, such as KEA, or none. CONFIG SET changes it too.`,
		Example: `  flotilla settings set groups auto
  flotilla settings set copy-rate 50MiB`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if !utf8.ValidString(args[0]) || !utf8.ValidString(args[1]) {
				return cli.Usagef("%q %q is not UTF-8 text: set your terminal to UTF-8", args[0], args[1])
			}
			r := &flotillav1.SetSettingRequest{Name: args[0], Value: args[1]}
			if _, err := strconv.Atoi(r.Value); err == nil && r.Name == "groups" {
				return fmt.Errorf(`groups %q: want auto or fixed; "flotilla group add" and "flotilla group remove" change the number`, r.Value)
			}
			if err := confirmSetting(c, g, r); err != nil {
				return err
			}
			settings, err := admin.CallSettings(c.Context(), &g.Cluster, flotillav1.SettingsClient.SetSetting, r)
			if err != nil {
				return err
			}
			fmt.Fprintf(c.OutOrStdout(), "%s is %s\n", r.Name, cli.PlainText(toSettingsJSON(settings)[r.Name]))
			pursueSetting(g, r.Name, toSettingsJSON(settings)[r.Name])
			return nil
		},
	}
	cli.AddYesFlag(command)
	return cli.AsOrder(g, command, "replicas, leaders and groups follow the setting")
}

// pursueSetting makes --wait wait for the work that follows from the new value of a setting.
func pursueSetting(g *cli.Globals, name, value string) {
	switch {
	case name == "replicas":
		replicas, _ := strconv.Atoi(value)
		g.Pursue(goal.Replicas(replicas))
	case name == "leader-zone" && value != "any":
		g.Pursue(goal.LeaderZone(value))
	case name == "leader-zone", name == "groups" && value == "auto", name == "balancing" && value == "on":
		g.Pursue(goal.Balanced(name, value))
	}
}

// confirmSetting asks for confirmation if a setting reduces the number of replicas.
func confirmSetting(c *cobra.Command, g *cli.Globals, r *flotillav1.SetSettingRequest) error {
	replicas, _ := strconv.Atoi(strings.TrimSpace(r.Value))
	if r.Name != "replicas" || replicas%2 != 1 { // The cluster refuses other values.
		return nil
	}
	order := report.Order{Replicas: replicas}
	if replicas > 1 {
		return cli.ConfirmIfRisky(c, g, order)
	}
	cli.WarnIfRisky(c, g, order)
	return cli.Confirm(c, "The cluster will keep only one copy of each key. If any disk fails, its keys are lost.")
}

// toSettingsJSON maps each setting to its value, in the format that "flotilla settings set" accepts.
func toSettingsJSON(settings *flotillav1.ClusterSettings) map[string]string {
	values := make(map[string]string, len(settings.Settings))
	for _, s := range settings.Settings {
		values[s.Name] = s.Value
	}
	return values
}

func printSettings(out io.Writer, settings *flotillav1.ClusterSettings) error {
	t := cli.NewTable(out, "name", "value", "meaning")
	for _, s := range settings.Settings {
		t.Row(s.Name, s.Value, s.Meaning)
	}
	return t.Flush()
}

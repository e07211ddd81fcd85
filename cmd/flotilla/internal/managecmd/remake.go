package managecmd

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/shardlist"
)

func newRemakeShardCommand(g *cli.Globals) *cobra.Command {
	command := &cobra.Command{
		Use:   "remake [SHARDS...]",
		Short: "Recreate lost shards without their keys",
		Long: `Recreate shards without keys after their data was lost for good. This cannot be
undone. "flotilla status" names lost shards after "flotilla group recover" or
"flotilla config recover".

SHARDS is a shard, or a list such as 0-63,100. Instead of it, --group takes the
lost shards of one group, and --all those of all groups.

If you can bring back a node that may have a shard, do that instead. The command
changes nothing if a group has or may have one of the shards. You can run it
again: shards that it has recreated before keep their new keys.

Keys survive in one case: the shard has moved, and the group that it came from
still has its copy. Then that copy is served again.

A transaction on keys of several shards may be torn: what it wrote to other
shards stays there. Keys that it has locked in other shards are unlocked.

If all replicas of a group are lost, run "flotilla group remove" for that group
first. A group that is being removed counts as lost while all its nodes are down.`,
		Example: `  flotilla shard remake 17
  flotilla shard remake 0-63,100
  flotilla shard remake --group 3
  flotilla shard remake --all --dry-run`,
		Args: cli.CheckArgs,
	}
	group := command.Flags().String("group", "", "recreate all lost shards of this `GROUP`")
	all := command.Flags().Bool("all", false, "recreate all lost shards")
	dryRun := command.Flags().Bool("dry-run", false, "only check, and list the shards that would be recreated")
	cli.AddYesFlag(command)
	command.RunE = func(c *cobra.Command, args []string) error {
		selection, err := selectLostShards(args, *group, *all)
		if err != nil {
			return err
		}
		plan, err := g.Cluster.PlanRemake(c.Context(), selection)
		if err != nil {
			return err
		}
		if g.Order.Shards = slices.Sorted(slices.Values(slices.Concat(plan.Lost, plan.Pending))); len(g.Order.Shards) > 0 {
			g.Pursue(goal.Served(g.Order.Shards))
		}
		if len(plan.Lost) == 0 || *dryRun {
			printRemakePlan(c.OutOrStdout(), plan)
			return nil
		}
		if err := confirmRemake(c, plan.Lost); err != nil {
			return err
		}
		if err := g.Cluster.Remake(c.Context(), plan); err != nil {
			return err
		}
		printRemade(c.OutOrStdout(), plan)
		return nil
	}
	return cli.AsOrder(g, command, "the shards are served again")
}

func confirmRemake(c *cobra.Command, shards []uint64) error {
	if len(shards) == 1 {
		return cli.Confirm(c, fmt.Sprintf("Shard %d will be empty. If a node with its keys comes back later, it deletes them.", shards[0]))
	}
	return cli.Confirm(c, shardsText(shards)+" will be empty. If a node with their keys comes back later, it deletes them.")
}

// selectLostShards parses the arguments and flags of shard remake.
func selectLostShards(args []string, group string, all bool) (*flotillav1.RemakeShards, error) {
	selection := &flotillav1.RemakeShards{All: all}
	switch hasList, hasGroup := len(args) > 0, group != ""; {
	case !hasList && !hasGroup && !all:
		return nil, cli.Usagef("missing SHARDS; usage: flotilla shard remake SHARDS, or --group GROUP, or --all")
	case (hasList && hasGroup) || (all && (hasList || hasGroup)):
		return nil, cli.Usagef("want only one of SHARDS, --group and --all")
	case hasGroup:
		var err error
		selection.Group, err = cli.ParseNumber("--group", group)
		if err == nil && selection.Group == 0 {
			err = cli.Usagef("--group 0: want the number of a group")
		}
		return selection, err
	case hasList:
		shards, err := shardlist.Parse(strings.Join(args, " "))
		if err != nil {
			return nil, cli.Usagef("SHARDS %v", err)
		}
		for _, shard := range shards {
			selection.Shards = append(selection.Shards, uint64(shard))
		}
	}
	return selection, nil
}

// printRemakePlan describes a plan that is not carried out.
func printRemakePlan(out io.Writer, plan *flotillav1.RemakePlan) {
	switch {
	case len(plan.Lost) > 0:
		fmt.Fprintf(out, "%s would be recreated without keys; nothing was changed\n", shardsText(plan.Lost))
	case len(plan.Pending) > 0:
		printRemade(out, plan) // The command is repeated before the groups have carried it out.
		return
	case len(plan.Remade) == 0:
		fmt.Fprintln(out, "found no lost shards, and changed nothing; if all replicas of a group are lost, run flotilla group remove first")
	}
	printLeftAlone(out, plan)
}

func printRemade(out io.Writer, plan *flotillav1.RemakePlan) {
	shards := slices.Sorted(slices.Values(slices.Concat(plan.Lost, plan.Pending)))
	if len(shards) == 1 {
		fmt.Fprintf(out, "shard %d is being recreated; flotilla explain shard %[1]d shows the progress\n", shards[0])
		fmt.Fprintln(out, "if a node comes back with the shard's old keys, it deletes them")
	} else {
		fmt.Fprintf(out, "%s are being recreated; flotilla status shows the progress\n", shardsText(shards))
		fmt.Fprintln(out, "if a node comes back with their old keys, it deletes them")
	}
	fmt.Fprintln(out, "transactions on keys of several shards may be torn: what they wrote to other shards stays there")
	fmt.Fprintln(out, LostOwnersWarning)
	fmt.Fprintf(out, "to bring the keys back from a backup: flotilla backup restore LOCATION --keep-existing --shards %s\n",
		strings.ReplaceAll(idsText(shards), " ", ","))
	printLeftAlone(out, plan)
}

func printLeftAlone(out io.Writer, plan *flotillav1.RemakePlan) {
	if len(plan.Remade) > 0 {
		fmt.Fprintf(out, "no longer lost, and left unchanged: %s\n", shardsText(plan.Remade))
	}
}

func shardsText(shards []uint64) string {
	if len(shards) == 1 {
		return fmt.Sprint("shard ", shards[0])
	}
	return fmt.Sprintf("%d shards (%s)", len(shards), idsText(shards))
}

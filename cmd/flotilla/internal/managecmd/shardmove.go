package managecmd

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/planfile"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/shardlist"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/base/textfile"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newShardMoveCommand(g *cli.Globals) *cobra.Command {
	move := &cobra.Command{
		Use:   "move [SHARDS] [GROUP]",
		Short: "Move shards to other groups and pin them there",
		Long: `Move SHARDS to GROUP. SHARDS is a shard, or a list such as 0-63,100. Clients are
served during the moves; each shard pauses for a few milliseconds when it is
handed over.

With --file, a plan names the shards and their groups: rows of shard and group,
as a spreadsheet saves them or "flotilla shard list" prints them, or JSON such
as [{"shard": 7, "group": 3}].

The order is checked as a whole: if one shard cannot move, none does. You can
repeat it. A shard that is already in its group stays there, and a move of it to
another group is cancelled.

The shards are pinned: the planner leaves them in their groups. A pin ends if
you run "flotilla shard unpin", move the shard again, or remove the group.`,
		Example: `  flotilla shard move 7 3
  flotilla shard move 0-63,100 5 --wait
  flotilla shard move --file plan.csv --dry-run`,
		Args: cli.CheckArgs,
	}
	dryRun := dryRunFlag(move)
	file := move.Flags().String("file", "", "read the shards and their groups from this `PLAN` (- for the standard input)")
	move.RunE = func(c *cobra.Command, args []string) error {
		plan, err := selectMoves(c, args, *file)
		if err != nil {
			return err
		}
		g.Pursue(goal.Shards(plan))
		return orderShards(c, g, plan, *dryRun, func(m *flotillav1.ShardMap, r *flotillav1.ChangeClusterResponse) string {
			return describeMoves(plan, m, r)
		})
	}
	return cli.AsOrder(g, move, "the shards are in their groups, and verified")
}

// selectMoves parses the arguments and the file of shard move.
func selectMoves(c *cobra.Command, args []string, file string) (planfile.Plan, error) {
	switch {
	case file != "" && len(args) > 0:
		return nil, cli.Usagef("want either SHARDS and GROUP, or --file")
	case file != "":
		return readPlan(c.InOrStdin(), c.ErrOrStderr(), file)
	case len(args) < 2:
		return nil, cli.Usagef("missing %s; usage: flotilla shard move SHARDS GROUP, or --file PLAN", cli.JoinWords([]string{"SHARDS", "GROUP"}[len(args):], "and"))
	}
	plan, err := parseShardList(args[0])
	if err != nil {
		return nil, err
	}
	group, err := cli.ParseNumber("GROUP", args[1])
	if err == nil && group == 0 {
		err = cli.Usagef("GROUP 0 does not exist; to let the planner place the shard, use flotilla shard unpin")
	}
	for shard := range plan {
		plan[shard] = group
	}
	return plan, err
}

// parseShardList returns a plan that gives the shards of a list the group 0.
func parseShardList(text string) (planfile.Plan, error) {
	if shard, err := strconv.ParseUint(text, 10, 64); err == nil {
		return planfile.Plan{shard: 0}, nil // If it is too high, the cluster says which shards it has.
	}
	shards, err := shardlist.Parse(text)
	if err != nil {
		return nil, cli.Usagef("SHARDS %v", err)
	}
	plan := make(planfile.Plan, len(shards))
	for _, shard := range shards {
		plan[uint64(shard)] = 0
	}
	return plan, nil
}

func readPlan(stdin io.Reader, stderr io.Writer, file string) (plan planfile.Plan, err error) {
	var content []byte
	if file == "-" {
		file = "the standard input"
		content, err = textfile.ReadAll(stdin, file)
	} else {
		content, err = textfile.Read(file)
	}
	if err != nil {
		return nil, err
	}
	plan, doubtfulLines, err := planfile.Parse(content)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	for _, line := range doubtfulLines {
		fmt.Fprintf(stderr, "flotilla: warning: %s: line %d is skipped as a comment: if it is a row, remove the # from its first cell\n", file, line)
	}
	return plan, nil
}

// orderShards sends a plan as one order. The function describe gets the map from before the order.
func orderShards(c *cobra.Command, g *cli.Globals, plan planfile.Plan, dryRun bool,
	describe func(*flotillav1.ShardMap, *flotillav1.ChangeClusterResponse) string) error {
	m, err := g.Cluster.Map(c.Context())
	if err != nil {
		return err
	}
	g.Order.Shards = slices.Sorted(maps.Keys(plan))
	moves := report.ConvertAll(g.Order.Shards, func(shard uint64) *flotillav1.MoveShardRequest {
		return &flotillav1.MoveShardRequest{Shard: shard, ToGroup: plan[shard]}
	})
	r := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_MoveShards{MoveShards: &flotillav1.MoveShards{Shards: moves}}, DryRun: dryRun}
	return changeCluster(c, g, r, func(response *flotillav1.ChangeClusterResponse) string { return describe(m, response) })
}

// describeMoves says what an order has changed, given the map from before it.
func describeMoves(plan planfile.Plan, m *flotillav1.ShardMap, r *flotillav1.ChangeClusterResponse) string {
	var inPlace, moving []uint64
	for _, shard := range slices.Sorted(maps.Keys(plan)) {
		if shard < uint64(len(m.Shards)) && m.Shards[shard].Group == plan[shard] {
			inPlace = append(inPlace, shard)
		} else {
			moving = append(moving, shard)
		}
	}
	switch {
	case r.MoveId != 0:
		return fmt.Sprintf("move %d (config %d)", r.MoveId, r.ConfigNum)
	case len(plan) == 1 && len(moving) == 0:
		return fmt.Sprintf("shard %d is already in group %d and is now pinned there (config %d)", inPlace[0], plan[inPlace[0]], r.ConfigNum)
	case len(moving) == 0:
		return fmt.Sprintf("all %d shards are already in their groups, and are pinned there (config %d)", len(plan), r.ConfigNum)
	}
	return fmt.Sprintf("%s pinned: %d to move, %d in place (config %d); flotilla move list shows the moves",
		phrase.Count(len(plan), "shard"), len(moving), len(inPlace), r.ConfigNum)
}

func newUnpinCommand(g *cli.Globals) *cobra.Command {
	unpin := &cobra.Command{
		Use:   "unpin SHARDS",
		Short: "Unpin shards, so that the planner may move them",
		Long: `Unpin shards that "flotilla shard move" has pinned to a group. SHARDS is a shard,
or a list such as 0-63,100. They stay where they are until the planner has a
reason to move them. "flotilla shard list" shows the pins.`,
		Args: cli.CheckArgs,
	}
	dryRun := dryRunFlag(unpin)
	unpin.RunE = func(c *cobra.Command, args []string) error {
		plan, err := parseShardList(args[0])
		if err != nil {
			return err
		}
		return orderShards(c, g, plan, *dryRun, func(*flotillav1.ShardMap, *flotillav1.ChangeClusterResponse) string {
			if len(plan) == 1 {
				return shardsText(g.Order.Shards) + " is unpinned: the planner may move it"
			}
			return shardsText(g.Order.Shards) + " are unpinned: the planner may move them"
		})
	}
	return cli.AsOrder(g, unpin, cli.AlwaysWaits)
}

// shardList is what flotilla shard list shows.
type shardList struct {
	shards []*flotillav1.ShardStatus
	// config is nil if the pins are unknown, because the config group has no leader.
	config *flotillav1.Config
}

func newShardListCommand(g *cli.Globals) *cobra.Command {
	return cli.WithOutput(g, &cobra.Command{
		Use:   "list",
		Short: "List the shards with their group, approximate size and pin",
		Long: `List the shards. PINNED is the group to which "flotilla shard move" has pinned a
shard. It differs from GROUP until the shard has moved. It is "?" if the pins
cannot be read.`,
	}, getShardList, shardList.toJSON, printShards)
}

func getShardList(ctx context.Context, g *cli.Globals, _ []string) (shardList, error) {
	s, err := g.Cluster.Status(ctx, true /* shards */)
	list := shardList{shards: s.GetShards()}
	if trouble, _ := report.ConfigTrouble(s); err != nil || trouble != "" || s.ConfigNum == 0 {
		return list, err
	}
	// The list is useful without the pins.
	list.config, _ = admin.Call(ctx, &g.Cluster, flotillav1.ClusterClient.GetConfig, new(flotillav1.GetConfigRequest))
	return list, nil
}

// pinOf returns the group to which a shard is pinned, or 0.
func (l shardList) pinOf(shard uint64) uint64 {
	if _, isPinned := slices.BinarySearch(l.config.GetPins().GetShards(), shard); isPinned && shard < uint64(len(l.config.Shards)) {
		return l.config.Shards[shard]
	}
	return 0
}

// ListedShardJSON is a shard with its pin.
type ListedShardJSON struct {
	cli.ShardJSON
	// PinnedTo is a group, 0 if the shard is not pinned, and -1 if that is unknown.
	PinnedTo int64 `json:"pinned_to"`
}

func (l shardList) toJSON() []ListedShardJSON {
	return report.ConvertAll(l.shards, func(s *flotillav1.ShardStatus) ListedShardJSON {
		if l.config == nil {
			return ListedShardJSON{cli.ToShardJSON(s), -1}
		}
		return ListedShardJSON{cli.ToShardJSON(s), int64(l.pinOf(s.Shard))}
	})
}

func printShards(out io.Writer, l shardList) error {
	t := cli.NewTable(out, "shard", "group", "generation", "state", "keys", "bytes", "pinned")
	for _, s := range l.shards {
		pin := cli.IDText(l.pinOf(s.Shard))
		if l.config == nil {
			pin = "?"
		}
		t.Row(s.Shard, cli.IDText(s.Group), s.Generation, s.State, cli.CountText(s.Keys), cli.CountText(s.Bytes), pin)
	}
	return t.Flush()
}

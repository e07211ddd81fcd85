package managecmd

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/inspectcmd"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/runcmd"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newListCommand makes a command that prints one part of the status. The function get fetches the status, and
// selectPart returns the part for -o json.
func newListCommand[J any](g *cli.Globals, shortHelp string, get func(context.Context, *cli.Globals, []string) (*flotillav1.ClusterStatus, error), selectPart func(*flotillav1.ClusterStatus) J, printText func(io.Writer, *flotillav1.ClusterStatus) error) *cobra.Command {
	return cli.WithOutput(g, &cobra.Command{Use: "list", Short: shortHelp}, get, selectPart, printText)
}

func getStatus(ctx context.Context, g *cli.Globals, _ []string) (*flotillav1.ClusterStatus, error) {
	return g.Cluster.Status(ctx, false /* shards */)
}

func NewNodeCommand(g *cli.Globals) *cobra.Command {
	list := newListCommand(g, "List the nodes with their addresses, replicas and versions", getStatus,
		func(s *flotillav1.ClusterStatus) any { return report.ConvertAll(s.Nodes, cli.ToNodeJSON) },
		func(out io.Writer, s *flotillav1.ClusterStatus) error {
			return inspectcmd.PrintNodes(out, s, true /* withDetails */)
		})
	list.Long = `List the nodes. PROTOCOL is the highest feature level that a node's version supports.
LEVEL is the one that its files are prepared for; see "flotilla upgrade".`
	return cli.NewParentCommand("node", "List, drain and remove nodes",
		`List nodes, move all data off a node, and remove a node. To add a node, run
"flotilla start" with --join, or "flotilla dev add" in a development cluster.`,
		list, newCanStopCommand(g), newDrainCommand(g), newMaintainCommand(g), newRemoveNodeCommand(g), newScaleCommand(g))
}

func NewGroupCommand(g *cli.Globals) *cobra.Command {
	list := newListCommand(g, "List the groups, their leaders and replicas", getStatus,
		func(s *flotillav1.ClusterStatus) any { return report.ConvertAll(s.Groups, cli.ToGroupJSON) },
		func(out io.Writer, s *flotillav1.ClusterStatus) error { return inspectcmd.PrintGroups(out, s.Groups) })
	return cli.NewParentCommand("group", "List, add, remove and recover Raft groups",
		`A group is a set of replicas on several nodes that hold the same shards. Group
1 is the config group: it holds no data, and decides which group serves which
shard.`,
		list, newAddGroupCommand(g), newRemoveGroupCommand(g), newMoveReplicaCommand(g), newUnpinReplicasCommand(g),
		newTransferCommand(g), newRecoverCommand(g))
}

func NewShardCommand(g *cli.Globals) *cobra.Command {
	list := newShardListCommand(g)
	addHotFlag(g, list)
	var keys cli.KeySyntax
	locate := &cobra.Command{
		Use:   "locate KEY",
		Short: "Show which shard, group and node serve a key",
		Args:  cli.CheckArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if args[0] == "" {
				return cli.Usagef("the key is empty")
			}
			key, err := keys.Decode(args[0])
			if err != nil {
				return err
			}
			s, err := g.Cluster.Status(c.Context(), true /* shards */)
			if err != nil {
				return err
			}
			placement, err := locate(s, key)
			if err != nil {
				return err
			}
			if g.Output == "json" {
				return cli.WriteJSON(c.OutOrStdout(), placement)
			}
			t := cli.NewTable(c.OutOrStdout(), "key", "shard", "group", "leader node")
			t.Row(report.PrintableKey(placement.Key), placement.Shard, cli.IDText(placement.Group), cli.IDText(placement.LeaderNode))
			return t.Flush()
		},
	}
	keys.Add(locate.Flags())
	g.AddOutputFlag(locate)
	return cli.NewParentCommand("shard", "List, find, move and repair shards",
		`A shard is a part of the key space; the hash of a key, or of its {tag}, decides
to which shard it belongs. Each shard is served by one group. The planner
spreads the shards over the groups; move one yourself only if you have a
reason.`,
		list, locate, newShardMoveCommand(g), newUnpinCommand(g), newRemakeShardCommand(g), newServeShardCommand(g))
}

// locate finds a key's shard, group and leader in the status.
func locate(s *flotillav1.ClusterStatus, key string) (cli.LocateJSON, error) {
	if s.ShardsTotal == 0 {
		return cli.LocateJSON{}, fmt.Errorf("the cluster has no shards yet: flotilla status says what it waits for")
	}
	sharding := shardmap.Sharding{Shards: int(s.ShardsTotal), Hash: mapcodec.DecodeHash(s.Hash)}
	if err := sharding.Check(); err != nil {
		return cli.LocateJSON{}, err
	}
	placement := cli.LocateJSON{Key: key, KeyBase64: cli.Base64IfBinary(key), Shard: uint64(sharding.Shard([]byte(key)))}
	for _, shard := range s.Shards {
		if shard.Shard == placement.Shard {
			placement.Group = shard.Group
		}
	}
	for _, group := range s.Groups {
		if group.Id == placement.Group {
			placement.LeaderNode = group.LeaderNode
		}
	}
	return placement, nil
}

func NewConfigCommand(g *cli.Globals) *cobra.Command {
	show := cli.WithOutput(g, &cobra.Command{
		Use:   "show [NUM]",
		Short: "Show a config: the shards and nodes of each group",
		Long: `Show config NUM, or the latest. A config assigns each shard to a group. A new
config takes effect gradually, as the shards move to their new groups: see
"flotilla move list".`,
	}, func(ctx context.Context, g *cli.Globals, args []string) (*flotillav1.Config, error) {
		request := new(flotillav1.GetConfigRequest)
		if len(args) == 1 {
			num, err := strconv.ParseUint(args[0], 10, 64)
			if err != nil || num == 0 {
				return nil, cli.Usagef("NUM %q: want a number, 1 or higher", args[0])
			}
			request.Num = num
		}
		return admin.Call(ctx, &g.Cluster, flotillav1.ClusterClient.GetConfig, request)
	}, cli.ToConfigJSON, printConfig)
	return cli.NewParentCommand("config", "Show configs, and recover a lost config group",
		`Show which shards are assigned to which group, and recover the config group
after most of its nodes were lost for good.`,
		show, runcmd.NewRecoverConfigCommand())
}

func printConfig(out io.Writer, config *flotillav1.Config) error {
	fmt.Fprintf(out, "config %d  %s  %s\n\n", config.Num, config.Created, config.Reason)
	counts := make(map[uint64]int)
	for _, group := range config.Shards {
		counts[group]++
	}
	t := cli.NewTable(out, "group", "shards", "nodes")
	for _, group := range config.Groups {
		var nodes []string
		for _, m := range group.Members {
			nodes = append(nodes, fmt.Sprint(m.NodeId))
		}
		t.Row(group.Id, counts[group.Id], strings.Join(nodes, " "))
	}
	return t.Flush()
}

package runcmd

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/base/clustername"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// replicasMax limits the replicas of a group.
const replicasMax = 9

func NewInitCommand(g *cli.Globals) *cobra.Command {
	request := new(flotillav1.InitRequest)
	var replaceAfter, timeout time.Duration
	var wait bool
	var hashName string
	command := &cobra.Command{
		Use:   "init",
		Short: "Create the cluster from the nodes that were started",
		Long: `Create the cluster. Start the nodes first, then run this command once.

The node in --server becomes node 1. The other nodes find it by gossip and
join. The data groups are created as soon as --replicas nodes have joined; then
every node prints "flotilla: ready". To add nodes later, start them with
--join. Only --shards and --hash are permanent: "flotilla settings" changes the
rest.

The cluster gets the highest feature level that all answering nodes support. A
node with an earlier release that comes later is refused.

The command fails and changes nothing if the cluster exists already.

For scripts, use --wait and name all nodes in --server. The command then waits
until all of them have started, creates the cluster, and returns when it serves.
If a node belongs to a cluster already, it only waits until that serves. So it
can be run at any time, and again. With --timeout it gives up after that time.
It fails if that cluster has another name than --cluster-name.`,
		Example: `  flotilla init --server 10.0.0.1:7000
  flotilla init --wait --server 10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000
  flotilla init --server 10.0.0.1:7000 --shards 16384 --replicas 5`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if err := checkInit(request); err != nil {
				return cli.NewUsageError(err)
			}
			sharding, err := parseSharding(hashName, int(request.Shards))
			if err != nil {
				return cli.NewUsageError(err)
			}
			if sharding.Hash == shardmap.Slots {
				request.Shards, request.SlotShards = 0, request.Shards
			}
			if err := checkClusterName(request.ClusterName); err != nil {
				return err
			}
			if replaceAfter < time.Second {
				return cli.Usagef("--replace-after %v: want at least 1s", replaceAfter)
			}
			lacksWait := timeout > 0 && !wait
			if timeout < 0 || lacksWait {
				return cli.Usagef("--timeout %v: want 0 or more, and --wait with it", timeout)
			}
			request.AutoGroups = !c.Flags().Changed("groups")
			request.ReplaceAfterMs = uint64(replaceAfter.Milliseconds())
			if wait {
				ctx := c.Context()
				if timeout > 0 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, timeout)
					defer cancel()
				}
				cluster, err := g.Cluster.InitAndWait(ctx, request, c.ErrOrStderr())
				if g.Order.End(err) != nil {
					return err
				}
				g.Order.Cluster = cluster
				fmt.Fprintf(c.OutOrStdout(), "cluster %s\n", cluster)
				warnOfExistingCluster(ctx, c, g, sharding, request.ClusterName)
				warnOfLowLevel(ctx, c, g)
				return nil
			}
			// The server first searches for other nodes, which takes seconds if some are down. Another server would
			// refuse the request during that time. So the first one in --server gets the whole timeout, which is
			// usually divided among them.
			response, err := admin.CallService(c.Context(), &g.Cluster, admin.CallTimeout, flotillav1.NewClusterClient, func(ctx context.Context, cluster flotillav1.ClusterClient) (*flotillav1.InitResponse, error) {
				return cluster.Init(ctx, request)
			})
			if err != nil {
				return err
			}
			g.Order.State, g.Order.Cluster = cli.OrderRecorded, response.ClusterId
			fmt.Fprintf(c.OutOrStdout(), "cluster %s\n", response.ClusterId)
			if response.Warning != "" {
				fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: %s\n", response.Warning)
			}
			warnOfLowLevel(c.Context(), c, g)
			return nil
		},
	}
	command.Flags().Uint32Var(&request.Shards, "shards", shardmap.ShardsDefault, "number of shards, a power of two; cannot be changed later, and limits the number of groups")
	command.Flags().StringVar(&hashName, "hash", shardmap.XXHash.String(), "how keys are assigned to shards: xxhash, or slots to let Redis Cluster clients reach the leaders directly; cannot be changed later")
	command.Flags().Uint32Var(&request.Replicas, "replicas", 3, "replicas of each group, an odd number; a group with 3 tolerates 1 failed node, with 5 it tolerates 2")
	command.Flags().Uint32Var(&request.Groups, "groups", 4, "a fixed number of groups that hold the data; without this flag, the cluster begins with 4 and adjusts the number by itself")
	command.Flags().DurationVar(&replaceAfter, "replace-after", 5*time.Minute, "rebuild the replicas of a node on other nodes after it was down for this long")
	addClusterNameFlag(command.Flags(), &request.ClusterName, "`NAME` of the cluster; by default, the name with which the node in --server was started")
	command.Flags().BoolVar(&wait, "wait", false, "wait for all nodes in --server, create the cluster unless it exists, and return when it serves")
	command.Flags().DurationVar(&timeout, "timeout", 0, "with --wait, give up after this time (0 means never)")
	return cli.WithOrderJSON(g, command)
}

// warnOfExistingCluster warns of flags that had no effect, because the cluster existed already. It ignores a failed
// status request, because init has succeeded.
func warnOfExistingCluster(ctx context.Context, c *cobra.Command, g *cli.Globals, wanted shardmap.Sharding, wantedName string) {
	hasShards, hasHash := c.Flags().Changed("shards"), c.Flags().Changed("hash")
	if !hasShards && !hasHash && wantedName == "" {
		return
	}
	s, err := g.Cluster.Status(ctx, false /* shards */)
	if err != nil {
		return
	}
	if hasShards && s.ShardsTotal != uint64(wanted.Shards) {
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: --shards %d has no effect: the cluster exists already, and has %d shards\n",
			wanted.Shards, s.ShardsTotal)
	}
	if actual := mapcodec.DecodeHash(s.Hash); hasHash && actual != wanted.Hash {
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: --hash %v has no effect: the cluster exists already, and has --hash %v\n", wanted.Hash, actual)
	}
	warnOfMissingName(c, wantedName, s.ClusterName)
}

// warnOfLowLevel warns if the cluster's feature level is below this build's. The command checks that itself, because
// the node that has created the cluster may be the one with the earlier release. It ignores a failed status request,
// because init has succeeded.
func warnOfLowLevel(ctx context.Context, c *cobra.Command, g *cli.Globals) {
	s, err := g.Cluster.Status(ctx, false /* shards */)
	if err == nil && s.Level < protocol.Highest {
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: the cluster has feature level %d, although this release supports level %d: "+
			"upgrade the nodes that have an earlier release, then run: flotilla upgrade finish\n", s.Level, protocol.Highest)
	}
}

// warnOfMissingName warns if the cluster has no name although one was given, because it existed already.
func warnOfMissingName(c *cobra.Command, wanted, actual string) {
	if wanted != "" && actual == "" {
		fmt.Fprintf(c.ErrOrStderr(), "flotilla: warning: the cluster has no name, so it accepts any: "+
			"run: flotilla settings set cluster-name %s\n", wanted)
	}
}

// addClusterNameFlag adds --cluster-name, whose default comes from the environment.
func addClusterNameFlag(flags *pflag.FlagSet, name *string, usage string) {
	flags.StringVar(name, "cluster-name", strings.TrimSpace(os.Getenv(clustername.Env)), usage+" (env "+clustername.Env+")")
}

// checkClusterName checks the value of --cluster-name.
func checkClusterName(name string) error {
	if err := clustername.Check(name); err != nil {
		return cli.Usagef("--cluster-name (env %s): %w", clustername.Env, err)
	}
	return nil
}

// checkShards checks the value of --shards.
func checkShards(n int) error {
	if shardmap.CheckShards(n) != nil {
		return fmt.Errorf("--shards %d: want a power of two from %d to %d", n, shardmap.ShardsMin, shardmap.ShardsMax)
	}
	return nil
}

func checkInit(r *flotillav1.InitRequest) error {
	if err := checkShards(int(r.Shards)); err != nil {
		return err
	}
	if r.Replicas == 0 || r.Replicas > replicasMax {
		return fmt.Errorf("--replicas %d: want an odd number from 1 to %d", r.Replicas, replicasMax)
	}
	if r.Replicas%2 == 0 {
		return fmt.Errorf("--replicas %d: want an odd number; %d replicas tolerate no more failed nodes than %d", r.Replicas, r.Replicas, r.Replicas-1)
	}
	if r.Groups == 0 || r.Groups > r.Shards {
		return fmt.Errorf("--groups %d: want a number from 1 to the number of shards (%d)", r.Groups, r.Shards)
	}
	return nil
}

// parseSharding checks the flag --hash, and that it allows the number of shards.
func parseSharding(hashName string, shards int) (shardmap.Sharding, error) {
	hash, err := shardmap.ParseHash(hashName)
	if err != nil {
		return shardmap.Sharding{}, fmt.Errorf("--hash: %w", err)
	}
	sharding := shardmap.Sharding{Shards: shards, Hash: hash}
	if err := sharding.Check(); err != nil {
		return shardmap.Sharding{}, fmt.Errorf("--hash %v with %w", hash, err)
	}
	return sharding, nil
}

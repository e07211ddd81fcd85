package runcmd

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/devcluster"
	"github.com/flotilla-kv/flotilla/internal/network/hosts"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// devOptions holds the flags of flotilla dev.
type devOptions struct {
	devcluster.Options
	hashName string
	log      logFlags
}

func NewDevCommand(g *cli.Globals) *cobra.Command {
	var o devOptions
	command := &cobra.Command{
		Use:   "dev",
		Short: "Run a development cluster on this machine",
		Long: `Run a whole cluster in one process, for development and tests. The nodes use
real gRPC, gossip and disks, and listen on loopback only.

The first node uses --base-port for gRPC and the next four ports for gossip,
the Redis protocol, HTTP, and clients of Redis Sentinel and Redis Cluster. The
ports of each further node are 10 higher. The port for etcd clients is closed
unless --etcd-listen is given.

The command prints "flotilla: ready" when all nodes serve. Stop it with Ctrl-C.
Without --data-dir the data is then deleted. With --data-dir it is kept, and
the same command continues with it, including the nodes that were added. After
an upgrade of Flotilla, earlier releases can no longer open it.

While it runs, "flotilla dev add", "flotilla dev kill" and "flotilla dev start"
change its nodes from another terminal. The cluster adds groups for new nodes,
unless it was created with --groups. With --replace-after 10s, it soon rebuilds
the replicas of a killed node, if it has a node to spare. That flag and
--auto-groups change settings of the cluster, which it keeps.

--load writes the keys sample:user:0 to sample:user:9999, and then reads and
writes them 200 times a second. It prints the results every 10 seconds.`,
		Example: `  flotilla dev
  flotilla dev --load --replace-after 10s
  flotilla dev --nodes 5 --data-dir ./data`,
		Args: cli.CheckArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			logger, err := o.log.logger(c.ErrOrStderr())
			if err != nil {
				return err
			}
			warnOfServerSettings(logger, c.Flags())
			o.IsFlagSet = c.Flags().Changed
			if err := o.check(); err != nil {
				return cli.NewUsageError(err)
			}
			if err := o.resolveEtcd(c.Context()); err != nil {
				return cli.NewUsageError(err)
			}
			if err := cli.RefuseTLSFlags(c.Flags()); err != nil {
				return err
			}
			o.CPU = tuneRuntime(c.Context(), o.Memory).cpuWithin(0 /* configured */)
			return devcluster.Run(c.Context(), c.OutOrStdout(), logger, o.Options)
		},
	}
	flags := command.Flags()
	flags.IntVar(&o.Nodes, "nodes", 3, "number of nodes")
	flags.IntVar(&o.Groups, "groups", 4, "a fixed number of groups that hold the data; without this flag, the cluster begins with 4 and adjusts the number by itself")
	flags.IntVar(&o.Shards, "shards", 256, "number of shards, a power of two")
	flags.StringVar(&o.hashName, "hash", shardmap.XXHash.String(), "how keys are assigned to shards: xxhash or slots; see flotilla init")
	flags.StringVar(&o.DataDir, "data-dir", "", "keep the data in this `DIR` (default: a temporary one, deleted at the end)")
	flags.IntVar(&o.BasePort, "base-port", devcluster.BasePortDefault, "gRPC port of the first node")
	flags.StringVar(&o.EtcdListen, "etcd-listen", "", "loopback `HOST:PORT` at which the first node serves etcd clients (default: closed)")
	flags.BoolVar(&o.Pprof, "pprof", false, "serve Go profiles at /debug/pprof on the HTTP ports")
	flags.BoolVar(&o.Load, "load", false, "write sample data, and keep a light load on it")
	flags.BoolVar(&o.AutoGroups, "auto-groups", false, "let the cluster adjust its number of groups even with --groups, or if it is fixed in --data-dir")
	flags.DurationVar(&o.ReplaceAfter, "replace-after", 0, "rebuild the replicas of a node on other nodes after it was down for this long (default: 5m)")
	addMemoryFlag(flags, &o.Memory)
	o.log.add(flags, "warn")
	command.AddCommand(newDevAddCommand(g), newDevKillCommand(g), newDevStartCommand(g))
	return command
}

// check checks the flags, and sets the hash.
func (o *devOptions) check() error {
	if o.Nodes < 1 || o.Nodes > devcluster.NodesMax {
		return fmt.Errorf("--nodes %d: want 1 to %d", o.Nodes, devcluster.NodesMax)
	}
	if err := checkShards(o.Shards); err != nil {
		return err
	}
	sharding, err := parseSharding(o.hashName, o.Shards)
	if err != nil {
		return err
	}
	o.Hash = sharding.Hash
	if o.Groups < 1 || o.Groups > o.Shards {
		return fmt.Errorf("--groups %d: want a number from 1 to the number of shards (%d)", o.Groups, o.Shards)
	}
	if last := o.BasePort + devcluster.PortsPerNode*o.Nodes; o.BasePort < 1 || last > 65_535 {
		return fmt.Errorf("--base-port %d: want 1 to %d, so that all nodes have their ports", o.BasePort, 65_535-devcluster.PortsPerNode*o.Nodes)
	}
	if o.IsFlagSet("replace-after") && o.ReplaceAfter < time.Second {
		return fmt.Errorf("--replace-after %v: want at least 1s", o.ReplaceAfter)
	}
	return nil
}

// resolveEtcd refuses an etcd address that is not on loopback. It replaces a host name with its IP address, so that
// the node listens on the address that was checked.
func (o *devOptions) resolveEtcd(ctx context.Context) error {
	if o.EtcdListen == "" {
		return nil
	}
	host, port, err := net.SplitHostPort(o.EtcdListen)
	if err != nil {
		return fmt.Errorf("--etcd-listen %w", hosts.HostPortError(o.EtcdListen))
	}
	addr, err := hosts.Resolve(ctx, host)
	if err != nil {
		return fmt.Errorf("--etcd-listen %s: %w", o.EtcdListen, err)
	}
	if !addr.IsLoopback() {
		return fmt.Errorf("--etcd-listen %s: flotilla dev listens on loopback only: use 127.0.0.1:%s, or flotilla start", o.EtcdListen, port)
	}
	o.EtcdListen = net.JoinHostPort(addr.String(), port)
	return nil
}

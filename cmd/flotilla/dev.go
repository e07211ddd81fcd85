package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/hosts"
	levels "github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// Limits of a development cluster.
const (
	devNodesMax      = 99
	devPortsOfNode   = 10
	devReadyBase     = 60 * time.Second
	devReadyPerGroup = 20 * time.Millisecond // added for each group: 10,000 take a minute on two slow cores
)

// devShape is the shape with which a development cluster was created.
type devShape struct {
	Nodes  int `json:"nodes"`
	Groups int `json:"groups"`
	Shards int `json:"shards"`
}

// devOptions holds the flags of flotilla dev.
type devOptions struct {
	devShape
	dataDir    string
	basePort   int
	memory     memoryFlag
	pprof      bool
	etcdListen string
	log        logFlags
}

func newDevCommand() *cobra.Command {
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
the same command continues with it. After an upgrade of Flotilla, earlier
releases can no longer open it.`,
		Example: `  flotilla dev
  flotilla dev --nodes 5 --data-dir ./data`,
		Args: checkArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			logger, err := o.log.logger(c.ErrOrStderr())
			if err != nil {
				return err
			}
			if err := o.check(); err != nil {
				return usageError{err}
			}
			if err := o.resolveEtcd(c.Context()); err != nil {
				return usageError{err}
			}
			if err := refuseTLSFlags(c.Flags()); err != nil {
				return err
			}
			tuneRuntime(int64(o.memory))
			return runDev(c.Context(), c.OutOrStdout(), logger, o, c.Flags())
		},
	}
	flags := command.Flags()
	flags.IntVar(&o.Nodes, "nodes", 3, "number of nodes")
	flags.IntVar(&o.Groups, "groups", 4, "number of groups that hold the data")
	flags.IntVar(&o.Shards, "shards", 256, "number of shards, a power of two")
	flags.StringVar(&o.dataDir, "data-dir", "", "keep the data in this `DIR` (default: a temporary one, deleted at the end)")
	flags.IntVar(&o.basePort, "base-port", 7000, "gRPC port of the first node")
	flags.StringVar(&o.etcdListen, "etcd-listen", "", "loopback `HOST:PORT` at which the first node serves etcd clients (default: closed)")
	flags.BoolVar(&o.pprof, "pprof", false, "serve Go profiles at /debug/pprof on the HTTP ports")
	o.memory.add(flags)
	o.log.add(flags, "warn")
	return command
}

func (o *devOptions) check() error {
	if o.Nodes < 1 || o.Nodes > devNodesMax {
		return fmt.Errorf("--nodes %d: want 1 to %d", o.Nodes, devNodesMax)
	}
	if err := checkShards(o.Shards); err != nil {
		return err
	}
	if o.Groups < 1 || o.Groups > o.Shards {
		return fmt.Errorf("--groups %d: want a number from 1 to the number of shards (%d)", o.Groups, o.Shards)
	}
	if last := o.basePort + devPortsOfNode*o.Nodes; o.basePort < 1 || last > 65_535 {
		return fmt.Errorf("--base-port %d: want 1 to %d, so that %d nodes have their ports", o.basePort, 65_535-devPortsOfNode*o.Nodes, o.Nodes)
	}
	return nil
}

// resolveEtcd refuses an etcd port beyond loopback. It replaces a host name by its address, so that the node opens what was checked.
func (o *devOptions) resolveEtcd(ctx context.Context) error {
	if o.etcdListen == "" {
		return nil
	}
	host, port, err := net.SplitHostPort(o.etcdListen)
	if err != nil {
		return fmt.Errorf("--etcd-listen %w", hosts.NotHostPort(o.etcdListen))
	}
	addr, err := hosts.Resolve(ctx, host)
	if err != nil {
		return fmt.Errorf("--etcd-listen %s: %w", o.etcdListen, err)
	}
	if !addr.IsLoopback() {
		return fmt.Errorf("--etcd-listen %s: flotilla dev listens on loopback only: use 127.0.0.1:%s, or flotilla start", o.etcdListen, port)
	}
	o.etcdListen = net.JoinHostPort(addr.String(), port)
	return nil
}

// runDev runs the cluster until ctx ends or a node fails.
func runDev(ctx context.Context, out io.Writer, logger *slog.Logger, o devOptions, flags *pflag.FlagSet) error {
	dir, remove, err := devDir(o.dataDir)
	if err != nil {
		return err
	}
	defer remove()
	fresh, err := agreeOnShape(dir, &o.devShape, flags)
	if err != nil {
		return err
	}
	nodes, err := startNodes(ctx, logger, dir, o, fresh)
	if err != nil {
		return errors.Join(err, stopNodes(nodes))
	}
	for _, n := range nodes {
		countDroppedLines(out, n)
		printAddresses(out, n)
	}
	nodes, err = bringUp(ctx, out, o.devShape, nodes)
	if err == nil {
		finishDevUpgrade(ctx, out, nodes)
		fmt.Fprintln(out, "flotilla: ready")
		nodes, err = waitForEnd(ctx, out, nodes)
	}
	stopErr := stopNodes(nodes)
	if err != nil && !errors.Is(err, context.Canceled) {
		return err // stopErr is only a consequence
	}
	return stopErr
}

// devDir creates the data directory. remove deletes it if it is temporary.
func devDir(dir string) (path string, remove func(), err error) {
	if dir == "" {
		dir, err = os.MkdirTemp("", "flotilla-dev-")
		return dir, func() { os.RemoveAll(dir) }, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", nil, fmt.Errorf("--data-dir: %w", err)
	}
	return dir, func() {}, nil
}

// shapeFile is the file in the data directory that keeps the devShape. It is written after
// init has succeeded.
const shapeFile = "dev.json"

// agreeOnShape reads the shape of an existing cluster, and refuses flags that contradict it.
// fresh means that there is no cluster yet.
func agreeOnShape(dir string, shape *devShape, flags *pflag.FlagSet) (fresh bool, err error) {
	content, err := os.ReadFile(filepath.Join(dir, shapeFile))
	if errors.Is(err, os.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	var made devShape
	if err := json.Unmarshal(content, &made); err != nil {
		return false, fmt.Errorf("%s: %w", filepath.Join(dir, shapeFile), err)
	}
	for _, c := range []struct {
		flag        string
		given, made int
	}{{"nodes", shape.Nodes, made.Nodes}, {"groups", shape.Groups, made.Groups}, {"shards", shape.Shards, made.Shards}} {
		if flags.Changed(c.flag) && c.given != c.made {
			return false, fmt.Errorf("--%s %d: the cluster in %s was created with %d: omit the flag, or use another --data-dir", c.flag, c.given, dir, c.made)
		}
	}
	*shape = made
	return false, nil
}

func writeShape(dir string, shape devShape) error {
	content, err := json.Marshal(shape)
	if err != nil {
		return err
	}
	return disk.WriteFile(vfs.Default, filepath.Join(dir, shapeFile), append(content, '\n'))
}

// startNodes starts all nodes. The nodes of an existing cluster start in parallel, because
// each has a log to read. Those of a fresh cluster start one after the other, so that node1
// gets id 1. On an error it still returns the nodes that were started.
func startNodes(ctx context.Context, logger *slog.Logger, dir string, o devOptions, fresh bool) ([]*node.Node, error) {
	ctx, cancel := o.withReadyLimit(ctx)
	defer cancel()
	nodes := make([]*node.Node, o.Nodes)
	errs := make([]error, o.Nodes)
	start := func(i int) { nodes[i], errs[i] = node.Start(o.nodeOptions(i, dir, logger)) }
	if fresh {
		for i := range o.Nodes {
			start(i)
			if errs[i] == nil {
				errs[i] = joinFresh(ctx, nodes[i], i, o, dir)
			}
			if errs[i] != nil {
				break
			}
		}
	} else {
		var starts sync.WaitGroup
		for i := range o.Nodes {
			starts.Go(func() { start(i) })
		}
		starts.Wait()
	}
	failed := slices.IndexFunc(errs, func(err error) bool { return err != nil })
	nodes = slices.DeleteFunc(nodes, func(n *node.Node) bool { return n == nil })
	if failed >= 0 {
		return nodes, fmt.Errorf("%s: %w", devNodeName(failed), withPortAdvice(errs[failed])) // the other errors are mostly the same
	}
	return nodes, nil
}

// withPortAdvice names the flag to change if err says that a port is taken. It goes by the text, because the gossip
// library does not wrap its errors.
func withPortAdvice(err error) error {
	switch text := err.Error(); {
	case !strings.Contains(text, "already in use"):
		return err
	case strings.Contains(text, "etcd port"):
		return fmt.Errorf("%w (see --etcd-listen)", err)
	}
	return fmt.Errorf("%w (--base-port moves the ports of all nodes)", err)
}

func devNodeName(i int) string { return "node" + strconv.Itoa(i+1) }

// nodeOptions returns the options of node i, counted from 0.
func (o devOptions) nodeOptions(i int, dir string, logger *slog.Logger) node.Options {
	at := func(i, offset int) string {
		return "127.0.0.1:" + strconv.Itoa(o.basePort+devPortsOfNode*i+offset)
	}
	var join []string
	for other := range o.Nodes {
		if other != i {
			join = append(join, at(other, 1))
		}
	}
	name, etcd := devNodeName(i), ""
	if i == 0 {
		etcd = o.etcdListen
	}
	return node.Options{
		Name:         name,
		DataDir:      filepath.Join(dir, name),
		Listen:       at(i, 0),
		GossipListen: at(i, 1),
		RespListen:   at(i, 2),
		HTTPListen:   at(i, 3),
		EtcdListen:   etcd,
		Join:         join,
		Memory:       int64(o.memory),
		SharedBy:     o.Nodes,
		OpenFiles:    node.OpenFilesLimit() / o.Nodes,
		Pprof:        o.pprof,
		Logger:       logger.With("node", name),
	}
}

// withReadyLimit bounds the start of the cluster.
func (s devShape) withReadyLimit(ctx context.Context) (context.Context, context.CancelFunc) {
	limit := (devReadyBase + time.Duration(s.Groups)*devReadyPerGroup).Round(time.Second)
	return context.WithTimeoutCause(ctx, limit, fmt.Errorf("the cluster was not ready within %s", limit))
}

// joinFresh creates the cluster on the first node. The others wait until they are
// registered.
func joinFresh(ctx context.Context, n *node.Node, i int, o devOptions, dir string) error {
	if i == 0 {
		return makeCluster(ctx, n, o, dir)
	}
	return n.WaitRegistered(ctx)
}

// bringUp waits until every node is ready and the config group has all its replicas. It
// stops nodes that were removed from the cluster, and returns the others.
func bringUp(ctx context.Context, out io.Writer, shape devShape, nodes []*node.Node) (run []*node.Node, err error) {
	ctx, cancel := shape.withReadyLimit(ctx)
	defer cancel()
	var waiting sync.Map
	for i, n := range nodes {
		removed, err := waitReady(ctx, n, func(what string) { waiting.Store(i, what) })
		switch {
		case removed:
			leaveOut(out, n)
		case err != nil:
			return append(run, nodes[i:]...), readyError(ctx, n, &waiting, i, err)
		default:
			run = append(run, n)
		}
	}
	if len(run) == 0 {
		return nil, errors.New("all nodes in --data-dir were removed from the cluster: use another --data-dir")
	}
	return run, run[0].WaitConfigReplicas(ctx, devReplicas(len(run)))
}

// devUpgradeMax is how long the start waits for an upgrade.
const devUpgradeMax = 10 * time.Second

// finishDevUpgrade finishes the upgrade of a data directory that an earlier release has made. All nodes run
// this build, so there is nothing to go back to. If it fails, the cluster works as before.
func finishDevUpgrade(ctx context.Context, out io.Writer, nodes []*node.Node) {
	var servers []string
	for _, n := range nodes {
		servers = append(servers, n.Addresses().GRPC)
	}
	g := &globals{server: strings.Join(servers, ",")}
	before, err := askUpgrade(ctx, g, false)
	if err == nil && before.Level >= before.Next {
		return
	}
	if err == nil {
		_, err = finishUpgrade(ctx, g, devUpgradeMax, io.Discard)
	}
	switch {
	case ctx.Err() != nil:
	case err != nil:
		fmt.Fprintf(out, "flotilla: warning: the upgrade of the data is not finished: %s\n", oneLine(err))
	default:
		fmt.Fprintf(out, "flotilla: upgraded the data to feature level %d: releases before %s can no longer open it\n", before.Next, levels.Release(before.Next))
	}
}

// devReplicas returns the number of replicas of each group. With two nodes it is one: two
// replicas would stop when either node fails.
func devReplicas(nodes int) int {
	if nodes < 3 {
		return 1
	}
	return 3
}

// waitReady waits until a node is ready or learns that it was removed.
func waitReady(ctx context.Context, n *node.Node, report func(string)) (removed bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	ready := make(chan error, 1)
	go func() { ready <- n.WaitReady(ctx, report) }()
	select {
	case err = <-ready:
	case err = <-n.Failed():
		cancel(err)
		<-ready
	}
	return errors.Is(err, shardctrler.ErrNodeRemoved), err
}

// leaveOut stops a node that was removed from the cluster.
func leaveOut(out io.Writer, n *node.Node) {
	a := n.Addresses()
	fmt.Fprintf(out, "flotilla: %s was removed from the cluster and stops; the other nodes keep running\n", a.Name)
	if err := stopNode(n, stopTimeout, false); err != nil && !errors.Is(err, shardctrler.ErrNodeRemoved) {
		fmt.Fprintf(out, "flotilla: %s: %v\n", a.Name, err)
	}
}

// makeCluster runs init on the first node. After a crash between init and writeShape the
// cluster exists already, and only the file is written.
func makeCluster(ctx context.Context, first *node.Node, o devOptions, dir string) error {
	if !first.Initialized() {
		if err := first.Init(ctx, o.Shards, devReplicas(o.Nodes), o.Groups); err != nil {
			return fmt.Errorf("init: %w", err)
		}
	}
	return writeShape(dir, o.devShape)
}

func readyError(ctx context.Context, n *node.Node, waiting *sync.Map, i int, err error) error {
	if cause := context.Cause(ctx); cause != nil && !errors.Is(cause, context.Canceled) {
		what, _ := waiting.Load(i)
		return fmt.Errorf("%w: %s is waiting for %v", cause, n.Addresses().Name, what)
	}
	return err
}

// waitForEnd returns when ctx ends (nil) or a node fails. A node that is removed from the
// cluster only stops. It returns the nodes that still run.
func waitForEnd(ctx context.Context, out io.Writer, nodes []*node.Node) (left []*node.Node, err error) {
	type failure struct {
		node *node.Node
		err  error
	}
	failed := make(chan failure, len(nodes))
	done := make(chan struct{})
	var watchers sync.WaitGroup
	for _, n := range nodes {
		watchers.Go(func() {
			select {
			case err := <-n.Failed():
				failed <- failure{n, err}
			case <-done:
			}
		})
	}
	defer watchers.Wait()
	defer close(done)
	for len(nodes) > 0 {
		select {
		case <-ctx.Done():
			return nodes, nil
		case f := <-failed:
			if !errors.Is(f.err, shardctrler.ErrNodeRemoved) {
				return nodes, fmt.Errorf("%s: %w", f.node.Addresses().Name, f.err)
			}
			leaveOut(out, f.node)
			nodes = slices.DeleteFunc(nodes, func(n *node.Node) bool { return n == f.node })
		}
	}
	return nil, nil
}

// stopNodes stops all nodes in parallel. No node is left to take over leaderships.
func stopNodes(nodes []*node.Node) error {
	errs := make([]error, len(nodes))
	var stops sync.WaitGroup
	for i, n := range nodes {
		stops.Go(func() { errs[i] = stopNode(n, stopTimeout, false) })
	}
	stops.Wait()
	return errors.Join(errs...)
}

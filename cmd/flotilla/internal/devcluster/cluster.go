package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/serve"
	levels "github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These are the limits of a development cluster.
const (
	// NodesMax is the largest number of nodes.
	NodesMax = 99
	// PortsPerNode is the distance between the first ports of two consecutive nodes.
	PortsPerNode     = 10
	readyTimeoutBase = 60 * time.Second
	// readyTimeoutPerGroup is added to readyTimeoutBase for each group. Starting 10,000 groups takes a minute on two slow cores.
	readyTimeoutPerGroup = 20 * time.Millisecond
)

// Shape is the size and the hash of a development cluster. It is fixed when the cluster is created.
type Shape struct {
	Nodes  int `json:"nodes"`
	Groups int `json:"groups"`
	Shards int `json:"shards"`

	Hash shardmap.Hash `json:"hash,omitempty"`
}

// Options configures a development cluster.
type Options struct {
	Shape
	// DataDir keeps the data. If it is empty, a temporary directory is used and deleted at the end.
	DataDir string
	// BasePort is the gRPC port of the first node.
	BasePort int
	// Memory is the limit in bytes for all nodes together. Zero means the default.
	Memory int64
	Pprof  bool
	// EtcdListen is the address at which the first node serves etcd clients. It may be empty.
	EtcdListen string
	// IsFlagSet reports whether the user has set "nodes", "groups", "shards" or "hash". Such a value must match an
	// existing cluster.
	IsFlagSet func(name string) bool
}

// Run runs the cluster until ctx ends or a node fails.
func Run(ctx context.Context, out io.Writer, logger *slog.Logger, o Options) error {
	dir, remove, err := makeDataDir(o.DataDir)
	if err != nil {
		return err
	}
	defer remove()
	isNew, err := loadShape(dir, &o.Shape, o.IsFlagSet)
	if err != nil {
		return err
	}
	if err := checkNodeDirs(dir, o.Nodes); err != nil {
		return err
	}
	nodes, err := startNodes(ctx, logger, dir, o, isNew)
	if err != nil {
		return errors.Join(err, stopNodes(nodes))
	}
	for _, n := range nodes {
		serve.CountDroppedLines(out, n)
		serve.PrintAddresses(out, n)
	}
	nodes, err = bringUp(ctx, out, o.Shape, nodes)
	if err == nil {
		finishUpgrade(ctx, out, nodes)
		fmt.Fprintln(out, "flotilla: ready")
		nodes, err = waitForEnd(ctx, out, nodes)
	}
	stopErr := stopNodes(nodes)
	if err != nil && !errors.Is(err, context.Canceled) {
		return err // Any stopErr is a consequence of err.
	}
	return stopErr
}

// startNodes starts all nodes. The nodes of an existing cluster start in parallel, because
// each has a log to read. Those of a new cluster start one after the other, so that node1
// gets id 1. On an error it still returns the nodes that were started.
func startNodes(ctx context.Context, logger *slog.Logger, dir string, o Options, isNew bool) ([]*node.Node, error) {
	ctx, cancel := o.withReadyTimeout(ctx)
	defer cancel()
	nodes := make([]*node.Node, o.Nodes)
	errs := make([]error, o.Nodes)
	start := func(i int) { nodes[i], errs[i] = node.Start(o.nodeOptions(i, dir, logger)) }
	if isNew {
		for i := range o.Nodes {
			start(i)
			if errs[i] == nil {
				errs[i] = joinNewCluster(ctx, nodes[i], i, o, dir)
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
	firstFailed := slices.IndexFunc(errs, func(err error) bool { return err != nil })
	nodes = slices.DeleteFunc(nodes, func(n *node.Node) bool { return n == nil })
	if firstFailed >= 0 {
		return nodes, fmt.Errorf("%s: %w", nodeName(firstFailed), withPortAdvice(errs[firstFailed])) // The other errors are usually the same.
	}
	return nodes, nil
}

// withPortAdvice names the flag to change if err says that a port is in use. It matches the text, because the gossip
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

func nodeName(i int) string { return "node" + strconv.Itoa(i+1) }

// nodeOptions returns the options of node i, counted from 0.
func (o Options) nodeOptions(i int, dir string, logger *slog.Logger) node.Options {
	addrOf := func(i, offset int) string {
		return "127.0.0.1:" + strconv.Itoa(o.BasePort+PortsPerNode*i+offset)
	}
	var join []string
	for other := range o.Nodes {
		if other != i {
			join = append(join, addrOf(other, 1 /* gossip port */))
		}
	}
	name := nodeName(i)
	etcd := ""
	if i == 0 {
		etcd = o.EtcdListen
	}
	return node.Options{
		Name:         name,
		DataDir:      filepath.Join(dir, name),
		Listen:       addrOf(i, 0),
		GossipListen: addrOf(i, 1),
		RespListen:   addrOf(i, 2),
		HTTPListen:   addrOf(i, 3),
		EtcdListen:   etcd,
		Join:         join,
		Memory:       o.Memory,
		SharedBy:     o.Nodes,
		OpenFiles:    node.OpenFilesLimit() / o.Nodes,
		Pprof:        o.Pprof,
		Logger:       logger.With("node", name),
	}
}

// withReadyTimeout limits the time that the cluster may take to start.
func (s Shape) withReadyTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	limit := (readyTimeoutBase + time.Duration(s.Groups)*readyTimeoutPerGroup).Round(time.Second)
	return context.WithTimeoutCause(ctx, limit, fmt.Errorf("the cluster was not ready within %s", limit))
}

// joinNewCluster initializes the cluster if i is the first node. Otherwise it waits until the node is registered.
func joinNewCluster(ctx context.Context, n *node.Node, i int, o Options, dir string) error {
	if i == 0 {
		return makeCluster(ctx, n, o, dir)
	}
	return n.WaitRegistered(ctx)
}

// bringUp waits until every node is ready and the config group has all its replicas. It
// stops nodes that were removed from the cluster, and returns the others.
func bringUp(ctx context.Context, out io.Writer, shape Shape, nodes []*node.Node) (running []*node.Node, err error) {
	ctx, cancel := shape.withReadyTimeout(ctx)
	defer cancel()
	var waitReasons sync.Map
	for i, n := range nodes {
		removed, err := waitReady(ctx, n, func(what string) { waitReasons.Store(i, what) })
		switch {
		case removed:
			stopRemoved(out, n)
		case err != nil:
			return append(running, nodes[i:]...), readyError(ctx, n, &waitReasons, i, err)
		default:
			running = append(running, n)
		}
	}
	if len(running) == 0 {
		return nil, errors.New("all nodes in --data-dir were removed from the cluster: use another --data-dir")
	}
	return running, running[0].WaitConfigReplicas(ctx, replicasFor(len(running)))
}

// upgradeTimeout limits how long the start waits for an upgrade.
const upgradeTimeout = 10 * time.Second

// finishUpgrade raises the feature level of data that an earlier release created. All nodes run this build, so there
// is no release to roll back to. If it fails, the cluster keeps working at the old level.
func finishUpgrade(ctx context.Context, out io.Writer, nodes []*node.Node) {
	var servers []string
	for _, n := range nodes {
		servers = append(servers, n.Addresses().GRPC)
	}
	cluster := &admin.Client{Server: strings.Join(servers, ",")}
	before, err := cluster.UpgradeStatus(ctx)
	if err == nil && before.Level >= before.Next {
		return
	}
	if err == nil {
		_, err = cluster.FinishUpgrade(ctx, upgradeTimeout, func([]string) {})
	}
	switch {
	case ctx.Err() != nil:
	case err != nil:
		fmt.Fprintf(out, "flotilla: warning: the upgrade of the data is not finished: %s\n", admin.OneLine(err))
	default:
		fmt.Fprintf(out, "flotilla: upgraded the data to feature level %d: releases before %s can no longer open it\n", before.Next, levels.Release(before.Next))
	}
}

// replicasFor returns the number of replicas per group. Two nodes get one replica, because a group with two would
// stop if either node failed.
func replicasFor(nodes int) int {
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

// stopRemoved stops a node that was removed from the cluster.
func stopRemoved(out io.Writer, n *node.Node) {
	a := n.Addresses()
	fmt.Fprintf(out, "flotilla: %s was removed from the cluster and stops; the other nodes keep running\n", a.Name)
	if err := serve.StopNode(n, serve.StopTimeout, false /* handOver */); err != nil && !errors.Is(err, shardctrler.ErrNodeRemoved) {
		fmt.Fprintf(out, "flotilla: %s: %v\n", a.Name, err)
	}
}

// makeCluster initializes the cluster on the first node. After a crash between Init and writeShape the cluster
// already exists, and only the file is written.
func makeCluster(ctx context.Context, first *node.Node, o Options, dir string) error {
	if !first.Initialized() {
		if err := initialize(ctx, first, o.Shape); err != nil {
			return fmt.Errorf("init: %w", err)
		}
	}
	return writeShape(dir, o.Shape)
}

func initialize(ctx context.Context, first *node.Node, s Shape) error {
	if s.Hash == shardmap.XXHash {
		return first.Init(ctx, s.Shards, replicasFor(s.Nodes), s.Groups)
	}
	conn, err := grpc.NewClient(first.Addresses().GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		return err
	}
	defer conn.Close()
	request := &flotillav1.InitRequest{SlotShards: uint32(s.Shards), Replicas: uint32(replicasFor(s.Nodes)), Groups: uint32(s.Groups)}
	_, err = flotillav1.NewClusterClient(conn).Init(ctx, request, grpc.WaitForReady(true))
	return err
}

// readyError adds to a timeout what node i was waiting for. waitReasons holds that by the index of the node.
func readyError(ctx context.Context, n *node.Node, waitReasons *sync.Map, i int, err error) error {
	if cause := context.Cause(ctx); cause != nil && !errors.Is(cause, context.Canceled) {
		reason, _ := waitReasons.Load(i)
		return fmt.Errorf("%w: %s is waiting for %v", cause, n.Addresses().Name, reason)
	}
	return err
}

// waitForEnd blocks until ctx ends, which is not an error, or until a node fails. A node that is removed from the
// cluster is stopped without an error. It returns the nodes that are still running.
func waitForEnd(ctx context.Context, out io.Writer, nodes []*node.Node) (running []*node.Node, err error) {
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
			stopRemoved(out, f.node)
			nodes = slices.DeleteFunc(nodes, func(n *node.Node) bool { return n == f.node })
		}
	}
	return nil, nil
}

// stopNodes stops all nodes in parallel. It does not transfer leaderships, because no node would be left to take
// them.
func stopNodes(nodes []*node.Node) error {
	errs := make([]error, len(nodes))
	var stops sync.WaitGroup
	for i, n := range nodes {
		stops.Go(func() { errs[i] = serve.StopNode(n, serve.StopTimeout, false /* handOver */) })
	}
	stops.Wait()
	return errors.Join(errs...)
}

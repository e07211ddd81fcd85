// Package embedded is the backend of the harness that runs whole nodes in the test's process, with
// their real stores, gRPC, TLS, gossip and ports.
//
// [Virtual] runs them in virtual time, on a network in memory. Time advances only while every
// goroutine waits for it, so computing and disks take no time, and a message takes
// [memnet.Latency]. The machine's speed has no effect on what a test sees. The order of goroutines
// is still not fixed. Such a test cannot call t.Run or t.Parallel once it has begun, and must not
// use real sockets.
//
// [OnLoopback] runs them in real time, for code that cannot be given another network.
//
// This package does not import node, so that the tests inside that package can use it. All other
// tests use internal/testkit/nodetest.
package embedded

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// Node is what the backend needs of a *node.Node.
type Node interface {
	Init(ctx context.Context, shards, replicas, groups int) error
	WaitingFor() []string
	Failed() <-chan error
	HandOver(ctx context.Context)
	Stop(ctx context.Context) error
}

// Options are the fields of node.Options that the backend chooses.
type Options struct {
	Name, DataDir, Zone                          string
	Listen, GossipListen, RespListen, HTTPListen string
	Join                                         []string
	Logger                                       *slog.Logger
	// Network and Clock are nil on loopback.
	Network gossip.Network
	Clock   func() time.Time
}

// Starter starts node i.
type Starter[N Node] func(i int, o Options) (N, error)

// Cluster is a cluster whose nodes run in this process.
type Cluster[N Node] struct {
	*cluster.Cluster
	// Net connects the nodes to each other, and to the clients at ClientHost. It is nil on loopback.
	Net *memnet.Network

	t       testing.TB
	start   Starter[N]
	clients *memnet.Host
	log     *logTail
	// latestRuns holds the latest run of each node.
	latestRuns map[int]*nodeRun[N]
	// stopping tracks the nodes that were killed and are still closing their stores.
	stopping sync.WaitGroup
}

// OnLoopback returns a cluster without nodes, in real time. A node that is killed there still closes its stores.
func OnLoopback[N Node](t testing.TB, start Starter[N]) *Cluster[N] {
	c := &Cluster[N]{t: t, start: start, log: new(logTail), latestRuns: make(map[int]*nodeRun[N])}
	c.Cluster = cluster.New(t, backend[N]{c})
	t.Cleanup(c.close)
	return c
}

// close ends all nodes. It runs after the cleanups of the clients.
func (c *Cluster[N]) close() {
	for _, run := range c.latestRuns {
		if run.IsRunning() {
			run.checkHealth()
			c.stopping.Go(run.end)
		}
	}
	c.stopping.Wait()
	if c.t.Failed() {
		c.t.Logf("the last lines of the nodes' logs:\n%s", c.log)
	}
}

// Node returns the latest instance of node i, whether or not it is running.
func (c *Cluster[N]) Node(i int) N { return c.latestRuns[i].node }

// WaitFailure waits until a node fails by itself, stops it, and returns its error. A node that fails without
// such a call fails the test.
func (c *Cluster[N]) WaitFailure(i int) error {
	c.t.Helper()
	select {
	case err := <-c.Node(i).Failed():
		c.latestRuns[i].failed = true
		c.latestRuns[i].end()
		return err
	case <-time.After(wait.Deadline):
		c.t.Fatalf("%s has not failed", c.Nodes[i].Name)
		return nil
	}
}

// Options returns the options for the next start of a node.
func (c *Cluster[N]) Options(i int) Options {
	n := c.Nodes[i]
	o := Options{
		Name: n.Name, DataDir: n.DataDir, Zone: n.Zone, Join: c.JoinAddrs(i),
		Listen: c.GRPC(i), GossipListen: c.Gossip(i), RespListen: c.RESP(i), HTTPListen: c.HTTP(i),
		Logger: slog.New(slog.NewTextHandler(c.log, nil)).With("node", n.Name),
	}
	if c.Net != nil {
		o.Network, o.Clock = c.Net.Host(n.Host), time.Now
	}
	return o
}

// backend implements cluster.Backend.
type backend[N Node] struct{ *Cluster[N] }

func (b backend[N]) AllocateAddr(i int) (host string, port int) {
	if b.Net == nil {
		return "127.0.0.1", porttest.ReserveBlock(b.t)
	}
	return fmt.Sprintf("10.0.%d.%d", (i+1)/256, (i+1)%256), 7000
}

func (b backend[N]) Launch(i int) cluster.NodeRun {
	b.t.Helper()
	o := b.Options(i)
	dir := watchNames(o.DataDir)
	n, err := b.start(i, o)
	if err != nil {
		b.t.Fatalf("start %s: %v", o.Name, err)
	}
	run := &nodeRun[N]{c: b.Cluster, spec: b.Nodes[i], node: n, dir: dir}
	run.host, _ = o.Network.(*memnet.Host)
	b.latestRuns[i] = run
	return run
}

// The defaults of a Shape are small, so that tests can look at every shard.
const (
	shardsDefault   = 16
	replicasDefault = 3
	groupsDefault   = 4
)

func (b backend[N]) Init(shape cluster.Shape) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	shards, replicas, groups := cmp.Or(shape.Shards, shardsDefault), cmp.Or(shape.Replicas, min(replicasDefault, len(b.Nodes))), cmp.Or(shape.Groups, groupsDefault)
	var err error
	switch {
	case shape.Hash == "slots":
		_, err = b.ClusterClient(0).Init(ctx, &flotillav1.InitRequest{SlotShards: uint32(shards), Replicas: uint32(replicas), Groups: uint32(groups)})
	case b.TLS != nil:
		// The harness gets its user by calling with its certificate.
		_, err = b.ClusterClient(0).Init(ctx, &flotillav1.InitRequest{Shards: uint32(shards), Replicas: uint32(replicas), Groups: uint32(groups)})
	default:
		err = b.Node(0).Init(ctx, shards, replicas, groups)
	}
	if err != nil {
		b.t.Fatalf("init: %v", err)
	}
}

func (b backend[N]) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if b.Net == nil {
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	return b.clients.DialContext(ctx, network, addr)
}

// tailLines is how many lines of the log a failed test shows.
const tailLines = 200

// logTail keeps the last lines that were written to it. Each write is a line.
type logTail struct {
	// mu guards lines.
	mu    sync.Mutex
	lines []string
}

func (t *logTail) Write(line []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = append(t.lines[max(0, len(t.lines)+1-tailLines):], string(line))
	return len(line), nil
}

func (t *logTail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.Join(t.lines, "")
}

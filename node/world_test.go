package node

import (
	"context"
	"fmt"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/embedded"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// world is the harness for this package's tests, which inspect the internals of nodes.
// Tests that do not need internals belong in tests/virtual.
type world struct {
	*embedded.Cluster[*Node]
	t *testing.T
	// adjust may change the options of a node before each start.
	adjust func(i int, o *Options)
}

// inWorld runs a test in virtual time, in parallel with other tests.
func inWorld(t *testing.T, test func(t *testing.T, cl *world)) {
	t.Parallel()
	aloneInWorld(t, test)
}

// aloneInWorld is like inWorld, but not parallel. It is for tests that measure the process.
func aloneInWorld(t *testing.T, test func(t *testing.T, cl *world)) {
	cl := new(world)
	embedded.Virtual(t, cl.launch, func(t *testing.T, c *embedded.Cluster[*Node]) {
		cl.Cluster = c
		cl.t = t
		test(t, cl)
	})
}

// onLoopback returns a world that uses the real network and clock.
func onLoopback(t *testing.T) *world {
	cl := &world{t: t}
	cl.Cluster = embedded.OnLoopback(t, cl.launch)
	return cl
}

func (cl *world) launch(i int, e embedded.Options) (*Node, error) {
	o := Options{
		Name: e.Name, DataDir: e.DataDir, Zone: e.Zone, Join: e.Join, Logger: e.Logger, Network: e.Network, Clock: e.Clock,
		Listen: e.Listen, GossipListen: e.GossipListen, RespListen: e.RespListen, HTTPListen: e.HTTPListen,
	}
	if cl.adjust != nil {
		cl.adjust(i, &o)
	}
	return Start(o)
}

// testNode is one run of a node, from its start to its stop.
type testNode struct {
	*Node
	cl    *world
	index int
}

// createCluster creates a cluster of the given size, with 16 shards in 4 groups.
func (cl *world) createCluster(nodes int) []testNode {
	return cl.createClusterAs(nodes, cluster.Shape{})
}

func (cl *world) createClusterAs(nodes int, shape cluster.Shape) (all []testNode) {
	cl.Bootstrap(nodes, shape)
	for i := range cl.Nodes {
		all = append(all, testNode{cl.Node(i), cl, i})
	}
	return all
}

// add starts a new node.
func (cl *world) add() testNode { return cl.start(cl.AddNode()) }

func (cl *world) start(i int) testNode {
	cl.Start(i)
	return testNode{cl.Node(i), cl, i}
}

// relocate gives a node that is down another address.
func (cl *world) relocate(i int) { cl.Nodes[i].Host = fmt.Sprint("10.2.0.", i+1) }

func (n testNode) stop()                  { n.cl.Stop(n.index) }
func (n testNode) kill()                  { n.cl.Kill(n.index) }
func (n testNode) dir() string            { return n.cl.Nodes[n.index].DataDir }
func (n testNode) client() *client.Client { return n.cl.Client(n.index) }
func (n testNode) redis() *redis.Client {
	return goredis.DialNode(n.cl.t, n.cl.Cluster.Cluster, n.index)
}

func (n testNode) get(path string) (status int, body string) { return n.cl.HTTPGet(n.index, path) }

func (n testNode) id() raft.NodeID {
	id, _ := n.ctrl.Identity()
	return id.Node
}

// longContext returns a context that ends only if the test hangs.
func longContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 5*wait.Deadline)
	t.Cleanup(cancel)
	return ctx
}

// succeed is used as succeed(call())(t). That returns the call's result, or ends the test if the call has failed.
func succeed[A any](result A, err error) func(*testing.T) A {
	return func(t *testing.T) A {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return result
	}
}

// keyIn returns a key that belongs to a shard.
func keyIn(shard shardmap.ShardID, shards int) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint("key", i); shardmap.Shard([]byte(key), shards) == shard {
			return key
		}
	}
}

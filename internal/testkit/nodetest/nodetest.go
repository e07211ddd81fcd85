// Package nodetest gives tests outside package node a cluster in their own process. See
// internal/testkit/cluster/embedded for how it works.
//
//	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
//		c.Bootstrap(3, cluster.Shape{})
//		c.Kill(c.LeaderOf("key"))
//		...
//	})
package nodetest

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/embedded"
	"github.com/flotilla-kv/flotilla/node"
)

// Cluster is a cluster of nodes in this process.
type Cluster struct {
	*embedded.Cluster[*node.Node]
	// Adjust may change the options of a node before each start.
	Adjust func(i int, o *node.Options)
}

// Virtual runs a test in virtual time, with a cluster that has no nodes yet.
func Virtual(t *testing.T, test func(*testing.T, *Cluster)) {
	t.Helper()
	c := new(Cluster)
	embedded.Virtual(t, c.start, func(t *testing.T, inner *embedded.Cluster[*node.Node]) {
		c.Cluster = inner
		test(t, c)
	})
}

// NewSeparateCluster returns a further cluster without nodes, within Virtual. It cannot reach the others.
func NewSeparateCluster(t *testing.T) *Cluster {
	c := new(Cluster)
	c.Cluster = embedded.InBubble(t, c.start)
	return c
}

// OnLoopback returns a cluster without nodes, in real time.
func OnLoopback(t testing.TB) *Cluster {
	c := new(Cluster)
	c.Cluster = embedded.OnLoopback(t, c.start)
	return c
}

func (c *Cluster) start(i int, e embedded.Options) (*node.Node, error) {
	o := node.Options{
		Name: e.Name, DataDir: e.DataDir, Zone: e.Zone, Join: e.Join, Logger: e.Logger, Network: e.Network, Clock: e.Clock,
		Listen: e.Listen, GossipListen: e.GossipListen, RespListen: e.RespListen, HTTPListen: e.HTTPListen,
	}
	if c.Adjust != nil {
		c.Adjust(i, &o)
	}
	return node.Start(o)
}

// StartError starts node i, which must refuse to start, and returns its error.
func (c *Cluster) StartError(t testing.TB, i int) error {
	t.Helper()
	n, err := c.start(i, c.Options(i))
	if err == nil {
		t.Fatalf("%s has started (error of its stop: %v)", c.Nodes[i].Name, n.Stop(t.Context()))
	}
	return err
}

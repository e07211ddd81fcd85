package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// Backend runs the nodes of a cluster, and ends them when the test ends.
type Backend interface {
	// AllocateAddr returns the host and the first port for a new node.
	AllocateAddr(i int) (host string, port int)
	// Launch starts node i. It need not wait for anything.
	Launch(i int) NodeRun
	// Init runs flotilla init at the first node. It must also work if that node has only just been launched.
	Init(Shape)
	// Dial connects a client to a node.
	Dial(ctx context.Context, network, addr string) (net.Conn, error)
}

// NodeRun is one run of a node, from its start to its end.
type NodeRun interface {
	IsRunning() bool
	// CheckReady returns an error that says what the node is still waiting for, or nil.
	CheckReady() error
	// Kill ends the node as kill -9 does. It does nothing if the node has ended.
	Kill()
	// Stop ends the node as SIGTERM does. The node hands over its leaderships, and must end without an error.
	Stop()
}

// Shape has the arguments of flotilla init. 0 stands for the backend's default. The number of groups
// is fixed until a test changes that with SetSetting.
type Shape struct {
	Shards, Replicas, Groups int
	// Hash is the value of --hash. The default is that of the environment variable FLOTILLA_TEST_HASH, or else xxhash. So
	// a whole package of tests can run with the other hash.
	Hash string
}

// Node holds the properties of a node that survive a restart. A test may change them while the node is down.
type Node struct {
	Name    string
	DataDir string
	Zone    string
	Host    string
	// Port is the gRPC port. The other ports follow it, in the same order as with flotilla start.
	Port int

	// latestRun is the node's latest run, or nil before the first start.
	latestRun NodeRun
}

// Cluster is a set of nodes for one test.
type Cluster struct {
	Nodes []*Node
	// TLS is the configuration of the harness's own connections. If it is nil, they use plain text.
	TLS *tls.Config
	// WaitForPreferredLeaders makes Settle also wait until each group is led by its preferred node. This can take half a
	// minute after a restart, so it is the default only in virtual time.
	WaitForPreferredLeaders bool

	t       testing.TB
	backend Backend
	dir     string
	conns   connCache
}

// New returns a cluster without nodes. Tests get theirs from a backend's package.
func New(t testing.TB, backend Backend) *Cluster {
	c := &Cluster{t: t, backend: backend, dir: t.TempDir()}
	t.Cleanup(c.conns.close)
	return c
}

// AddNode adds a node that is not started yet, and returns its number.
func (c *Cluster) AddNode() int {
	c.t.Helper()
	i := len(c.Nodes)
	n := &Node{Name: fmt.Sprint("n", i+1)}
	n.DataDir = filepath.Join(c.dir, n.Name)
	n.Host, n.Port = c.backend.AllocateAddr(i)
	c.Nodes = append(c.Nodes, n)
	return i
}

// Bootstrap adds nodes until the cluster has the given number of them, and starts those that are not running. It then
// initialises the cluster, and waits until it has settled.
func (c *Cluster) Bootstrap(nodes int, shape Shape) {
	c.t.Helper()
	for len(c.Nodes) < nodes {
		c.AddNode()
	}
	for i := range c.Nodes {
		if !c.IsRunning(i) {
			c.Start(i)
		}
	}
	shape.Hash = cmp.Or(shape.Hash, os.Getenv("FLOTILLA_TEST_HASH"))
	c.backend.Init(shape)
	c.Settle()
}

// Start starts a node, and does not wait for it.
func (c *Cluster) Start(i int) {
	c.t.Helper()
	if c.IsRunning(i) {
		c.t.Fatalf("%s runs already", c.Nodes[i].Name)
	}
	c.conns.forget(c.GRPC(i))
	c.Nodes[i].latestRun = c.backend.Launch(i)
}

// WaitReady waits until a node that was started is ready.
func (c *Cluster) WaitReady(i int) {
	c.t.Helper()
	wait.NoError(c.t, c.Nodes[i].latestRun.CheckReady)
}

// Kill ends a node as kill -9 does.
func (c *Cluster) Kill(i int) {
	c.t.Helper()
	c.Nodes[i].latestRun.Kill()
	c.conns.forget(c.GRPC(i))
}

// Stop ends a node as SIGTERM does.
func (c *Cluster) Stop(i int) {
	c.t.Helper()
	c.Nodes[i].latestRun.Stop()
	c.conns.forget(c.GRPC(i))
}

// IsRunning reports whether a node was started and has not ended.
func (c *Cluster) IsRunning(i int) bool {
	return c.Nodes[i].latestRun != nil && c.Nodes[i].latestRun.IsRunning()
}

// RunningNodes lists the nodes that run.
func (c *Cluster) RunningNodes() (nodes []int) {
	for i := range c.Nodes {
		if c.IsRunning(i) {
			nodes = append(nodes, i)
		}
	}
	return nodes
}

// GRPC returns the address of a node's port for Go clients and commands.
func (c *Cluster) GRPC(i int) string { return c.addrAt(i, 0) }

// Gossip returns the address of a node's gossip port.
func (c *Cluster) Gossip(i int) string { return c.addrAt(i, 1) }

// RESP returns the address of a node's Redis port.
func (c *Cluster) RESP(i int) string { return c.addrAt(i, 2) }

// HTTP returns the address of a node's web page and metrics.
func (c *Cluster) HTTP(i int) string { return c.addrAt(i, 3) }

// FinderAddr returns the address of a node's port for Sentinel and Cluster clients.
func (c *Cluster) FinderAddr(i int) string { return c.addrAt(i, 4) }

// Etcd returns the address that is kept free for a node's etcd port.
func (c *Cluster) Etcd(i int) string { return c.addrAt(i, 5) }

func (c *Cluster) addrAt(i, offset int) string {
	return net.JoinHostPort(c.Nodes[i].Host, strconv.Itoa(c.Nodes[i].Port+offset))
}

// Servers returns the gRPC addresses of all nodes.
func (c *Cluster) Servers() (addrs []string) {
	for i := range c.Nodes {
		addrs = append(addrs, c.GRPC(i))
	}
	return addrs
}

// JoinAddrs returns the gossip addresses of all nodes except node i.
func (c *Cluster) JoinAddrs(i int) (addrs []string) {
	for other := range c.Nodes {
		if other != i {
			addrs = append(addrs, c.Gossip(other))
		}
	}
	return addrs
}

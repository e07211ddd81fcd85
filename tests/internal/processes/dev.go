package processes

import (
	"fmt"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
)

// devPortStride is the distance between the base ports of two nodes of flotilla dev.
const devPortStride = 10

// NewDev returns a cluster that runs under flotilla dev. Call StartAll to start it. Its nodes share one process, so
// starting, killing or stopping one of them affects all. The shape must not set Replicas.
func NewDev(t testing.TB, nodes int, shape cluster.Shape) *Cluster {
	t.Helper()
	if nodes*devPortStride > porttest.DevPorts+1 {
		t.Fatalf("%d nodes do not fit into a block of ports", nodes)
	}
	c := &Cluster{t: t, lastProcess: make(map[int]*Process)}
	b := &devBackend{backend: backend{c}, shape: shape, dir: t.TempDir(), port: porttest.ReserveDevBlock(t)}
	c.Cluster = cluster.New(t, b)
	for range nodes {
		n := c.Nodes[c.AddNode()]
		n.Name = fmt.Sprint("node", len(c.Nodes))
		n.DataDir = filepath.Join(b.dir, n.Name)
	}
	return c
}

// BootstrapDev is like NewDev, but also starts the cluster and waits until it has settled.
func BootstrapDev(t testing.TB, nodes int, shape cluster.Shape) *Cluster {
	t.Helper()
	c := NewDev(t, nodes, shape)
	c.Bootstrap(nodes, shape)
	return c
}

// devBackend implements cluster.Backend. It also implements cluster.NodeRun, the handle of a running node, for all nodes
// at once.
type devBackend struct {
	backend
	shape cluster.Shape
	dir   string
	port  int
}

func (b *devBackend) AllocateAddr(i int) (host string, port int) {
	return "127.0.0.1", b.port + i*devPortStride
}

func (b *devBackend) Launch(int) cluster.NodeRun {
	b.t.Helper()
	if b.lastProcess[0] == nil || !b.IsRunning() {
		line := []string{b.binary(), "dev", "--data-dir", b.dir, "--base-port", strconv.Itoa(b.port), "--nodes", strconv.Itoa(len(b.Nodes))}
		b.launch(0, "dev", append(line, shapeFlags(b.shape)...))
		for i := range b.Nodes {
			b.lastProcess[i] = b.lastProcess[0]
		}
	}
	return b
}

// Init does nothing, because flotilla dev initializes its cluster itself.
func (*devBackend) Init(cluster.Shape) {}

func (b *devBackend) IsRunning() bool   { return nodeProcess{b.lastProcess[0]}.IsRunning() }
func (b *devBackend) CheckReady() error { return nodeProcess{b.lastProcess[0]}.CheckReady() }
func (b *devBackend) Kill()             { nodeProcess{b.lastProcess[0]}.Kill() }
func (b *devBackend) Stop()             { nodeProcess{b.lastProcess[0]}.Stop() }

package processes

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// ProductBinary returns the path of the binary under test.
func ProductBinary(t testing.TB) string {
	t.Helper()
	path := os.Getenv("FLOTILLA_BIN")
	if path == "" {
		path = filepath.Join(releases.Root(t), "bin", "flotilla")
	}
	path, err := filepath.Abs(path)
	if err == nil {
		_, err = os.Stat(path)
	}
	if err != nil {
		t.Fatalf("%v: run make build first, or set FLOTILLA_BIN", err)
	}
	return path
}

// Cluster is a cluster whose nodes are processes on loopback.
type Cluster struct {
	*cluster.Cluster
	// Binary is the program for nodes and commands. If it is empty, [ProductBinary] is used.
	Binary string
	// Adjust may change the command line of node i before each start. The first word of the line is the binary.
	Adjust func(i int, line []string) []string
	// Flags are added to the commands that Run starts, and to flotilla init.
	Flags []string
	// Output redirects the output of some nodes to files. The cluster then cannot see when those nodes report that they are ready.
	Output map[int]*os.File

	t           testing.TB
	lastProcess map[int]*Process
}

// New returns a cluster whose nodes have not been started yet.
func New(t testing.TB, nodes int) *Cluster {
	t.Helper()
	c := &Cluster{t: t, lastProcess: make(map[int]*Process)}
	c.Cluster = cluster.New(t, backend{c})
	for range nodes {
		c.AddNode()
	}
	return c
}

// Bootstrap starts a new cluster and waits until it has settled.
func Bootstrap(t testing.TB, nodes int, shape cluster.Shape) *Cluster {
	t.Helper()
	c := New(t, nodes)
	c.Bootstrap(nodes, shape)
	return c
}

// Process returns the most recent process of a node.
func (c *Cluster) Process(i int) *Process { return c.lastProcess[i] }

func (c *Cluster) binary() string {
	c.t.Helper()
	if c.Binary == "" {
		return ProductBinary(c.t)
	}
	return c.Binary
}

// StartAll starts all nodes that are not running. It does not wait for them.
func (c *Cluster) StartAll() {
	c.t.Helper()
	for i := range c.Nodes {
		if !c.IsRunning(i) {
			c.Start(i)
		}
	}
}

// KillAll kills all running nodes.
func (c *Cluster) KillAll() {
	c.t.Helper()
	for _, i := range c.RunningNodes() {
		c.Kill(i)
	}
}

// Args adds [Cluster.Flags] to the arguments of a command. Unless args has --server, it also adds the addresses of all
// nodes.
func (c *Cluster) Args(args ...string) []string {
	line := append(append([]string(nil), c.Flags...), args...)
	if !strings.Contains(strings.Join(args, " "), "--server") {
		line = append([]string{"--server", strings.Join(c.Servers(), ",")}, line...)
	}
	return line
}

// StartCommand starts a command with [Cluster.Args].
func (c *Cluster) StartCommand(args ...string) *Command {
	c.t.Helper()
	return StartCommand(c.t, c.binary(), c.Args(args...)...)
}

// Run runs a command with [Cluster.Args], and waits for it to exit.
func (c *Cluster) Run(args ...string) (stdout, stderr string, code int) {
	c.t.Helper()
	return c.StartCommand(args...).Wait(wait.Deadline)
}

// MustRun is like Run, but fails the test unless the command succeeds.
func (c *Cluster) MustRun(args ...string) (stdout string) {
	c.t.Helper()
	stdout, stderr, code := c.Run(args...)
	if code != 0 {
		c.t.Fatalf("flotilla %s: exit %d: %s%s", strings.Join(args, " "), code, stdout, stderr)
	}
	return stdout
}

// Redis returns a go-redis client of node i's Redis port.
func (c *Cluster) Redis(i int) *redis.Client { return goredis.DialNode(c.t, c.Cluster, i) }

// RedisWith is like Redis, but takes the address, login and certificates from o.
func (c *Cluster) RedisWith(o redis.Options) *redis.Client {
	return goredis.DialWithOptions(c.t, c.Cluster, o)
}

// backend implements cluster.Backend.
type backend struct{ *Cluster }

func (b backend) AllocateAddr(int) (host string, port int) {
	return "127.0.0.1", porttest.ReserveBlock(b.t)
}

func (b backend) Launch(i int) cluster.NodeRun {
	b.t.Helper()
	n := b.Nodes[i]
	line := []string{b.binary(), "start", "--name", n.Name, "--data-dir", n.DataDir, "--listen", b.GRPC(i)}
	if n.Zone != "" {
		line = append(line, "--zone", n.Zone)
	}
	for _, addr := range b.JoinAddrs(i) {
		line = append(line, "--join", addr)
	}
	b.launch(i, n.Name, line)
	return nodeProcess{b.lastProcess[i]}
}

func (b backend) launch(i int, name string, line []string) {
	b.t.Helper()
	if b.Adjust != nil {
		line = b.Adjust(i, line)
	}
	if out := b.Output[i]; out != nil {
		b.lastProcess[i] = LaunchTo(b.t, out, line[0], name, line[1:]...)
		return
	}
	b.lastProcess[i] = Launch(b.t, line[0], name, line[1:]...)
}

func (b backend) Init(shape cluster.Shape) {
	b.t.Helper()
	for i := range b.Nodes {
		b.lastProcess[i].WaitLine("flotilla: waiting for init", wait.Deadline)
	}
	shape.Groups = cmp.Or(shape.Groups, 4) // without --groups, the planner could change the number
	args := append([]string{"init", "--server", b.GRPC(0)}, shapeFlags(shape)...)
	b.MustRun(args...)
}

func shapeFlags(shape cluster.Shape) (args []string) {
	for flag, value := range map[string]int{"--shards": shape.Shards, "--replicas": shape.Replicas, "--groups": shape.Groups} {
		if value != 0 {
			args = append(args, flag, strconv.Itoa(value))
		}
	}
	if shape.Hash != "" {
		args = append(args, "--hash", shape.Hash)
	}
	return args
}

func (backend) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// nodeProcess is one run of a node, from its start to its exit. It implements cluster.NodeRun.
type nodeProcess struct{ *Process }

func (l nodeProcess) IsRunning() bool {
	select {
	case <-l.Exited:
		return false
	default:
		return true
	}
}

func (l nodeProcess) CheckReady() error {
	if !l.IsRunning() {
		return wait.Permanent(fmt.Errorf("%s has ended:\n%s", l.Name, l.Tail(20)))
	}
	if !l.HasPrinted("flotilla: ready") {
		return fmt.Errorf("%s is not ready:\n%s", l.Name, l.Tail(20))
	}
	return nil
}

func (l nodeProcess) Stop() { l.Terminate(wait.Deadline) }

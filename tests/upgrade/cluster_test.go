//go:build process

package upgrade

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
	"github.com/flotilla-kv/flotilla/tests/internal/replicas"
)

// build is one build of the product.
type build struct {
	name     string
	path     string
	released bool
	level    uint32 // the highest feature level that it supports
}

// present is the build under test.
func present(t testing.TB) build {
	t.Helper()
	path := os.Getenv("FLOTILLA_BIN")
	if path == "" {
		path = filepath.Join(releases.Root(t), "bin", "flotilla")
	}
	if _, err := os.Stat(path); err != nil {
		t.Fatalf("%s: run make build first, or set FLOTILLA_BIN", err)
	}
	return build{name: "present", path: path, level: protocol.Highest}
}

func released(t testing.TB, r releases.Release) build {
	t.Helper()
	return build{name: r.Version, path: r.Binary(t), released: true, level: r.Level}
}

// forEachRelease runs a test for each release beside the present build.
func forEachRelease(t *testing.T, test func(t *testing.T, r releases.Release)) {
	for _, r := range releases.All {
		t.Run(r.Version, func(t *testing.T) { test(t, r) })
	}
}

// run runs a command of this build to its end.
func (b build) run(t testing.TB, args ...string) (stdout, stderr string, code int) {
	t.Helper()
	return processes.Begin(t, b.path, args...).Wait(2 * time.Minute)
}

// must runs a command that has to succeed.
func (b build) must(t testing.TB, args ...string) (stdout string) {
	t.Helper()
	stdout, stderr, code := b.run(t, args...)
	if code != 0 {
		t.Fatalf("flotilla %s of %s: exit %d: %s%s", strings.Join(args, " "), b.name, code, stdout, stderr)
	}
	return stdout
}

// cluster has nodes that may be of different builds.
type cluster struct {
	t      testing.TB
	nodes  []*member
	events []event
	// starts are the times in which nodes of releases were starting. Such nodes accept connections
	// before they can serve, so reads that any replica may answer can wait for them.
	starts []span
}

type span struct{ from, to time.Time }

// event is something that the test did with a node.
type event struct {
	at   time.Time
	what string
}

func (c *cluster) note(format string, args ...any) {
	c.events = append(c.events, event{time.Now(), fmt.Sprintf(format, args...)})
}

// member is a node of a cluster. Its process changes with each start.
type member struct {
	*processes.Process
	name string
	dir  string
	port int
	runs build
}

func (m *member) at(offset int) string {
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(m.port+offset))
}
func (m *member) grpc() string { return m.at(0) }
func (m *member) resp() string { return m.at(2) }

// newCluster starts a node for each build and makes a cluster of them.
func newCluster(t testing.TB, builds []build, initArgs ...string) *cluster {
	t.Helper()
	c := &cluster{t: t}
	for i, port := range processes.FreePorts(t, len(builds)) {
		name := fmt.Sprintf("n%d", i+1)
		c.nodes = append(c.nodes, &member{name: name, dir: filepath.Join(t.TempDir(), name), port: port})
	}
	for i, b := range builds {
		c.start(i, b)
	}
	for _, m := range c.nodes {
		m.WaitLine("flotilla: waiting for init", 20*time.Second)
	}
	builds[0].must(t, append([]string{"init", "--server", c.nodes[0].grpc()}, initArgs...)...)
	for i := range c.nodes {
		c.waitReady(i)
	}
	return c
}

// start starts node i with a build.
func (c *cluster) start(i int, b build) {
	c.t.Helper()
	m := c.nodes[i]
	args := []string{"start", "--name", m.name, "--data-dir", m.dir, "--listen", m.grpc()}
	for _, other := range c.nodes {
		if other != m {
			args = append(args, "--join", other.at(1))
		}
	}
	m.runs = b
	m.Process = processes.Launch(c.t, b.path, m.name+" of "+b.name, args...)
}

// replace restarts a node with another build, as docs/upgrading.md says. The Redis client of this node
// waits meanwhile.
func (c *cluster) replace(i int, b build, doors *redisLoad) {
	c.t.Helper()
	doors.doors[i].using.Lock()
	defer doors.doors[i].using.Unlock()
	c.note("%s stops", c.nodes[i].Name)
	c.nodes[i].Terminate(30 * time.Second)
	c.note("%s has ended", c.nodes[i].Name)
	c.start(i, b)
	c.note("%s starts", c.nodes[i].Name)
	began := time.Now()
	c.waitReady(i)
	c.note("%s is ready", c.nodes[i].Name)
	if b.released {
		c.starts = append(c.starts, span{began, time.Now()})
	}
}

func (c *cluster) waitReady(i int) {
	c.t.Helper()
	c.nodes[i].WaitLine("flotilla: ready", 40*time.Second)
}

// waitHealthy does what docs/upgrading.md asks for between two nodes.
func (c *cluster) waitHealthy(b build) {
	c.t.Helper()
	processes.Eventually(c.t, 60*time.Second, func() error {
		if stdout, stderr, code := b.run(c.t, "status", "--check", "--server", c.servers()); code != 0 {
			return fmt.Errorf("status --check: exit %d: %s%s", code, stdout, stderr)
		}
		return nil
	})
}

// servers lists the gRPC addresses of all nodes.
func (c *cluster) servers() string {
	var all []string
	for _, m := range c.nodes {
		all = append(all, m.grpc())
	}
	return strings.Join(all, ",")
}

// connect opens a connection to a node.
func connect(t testing.TB, addr string) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(16<<20)),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1, MaxDelay: 50 * time.Millisecond}}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// sameReplicas checks that the replicas of each group hold the same keys, values and versions, each in
// its own state.
func (c *cluster) sameReplicas() (keys int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	m, err := flotillav1.NewClusterClient(connect(c.t, c.nodes[0].grpc())).GetMap(ctx, &flotillav1.GetMapRequest{Linearizable: true})
	if err != nil {
		c.t.Fatal(err)
	}
	nodes := make(map[uint64]flotillav1.KVClient)
	for _, node := range m.Nodes {
		nodes[node.Id] = flotillav1.NewKVClient(connect(c.t, node.Addr))
	}
	compared := 0
	for _, group := range m.Groups {
		var shards []replicas.Shard
		for i, a := range m.Shards {
			if a.Group == group.Id {
				shards = append(shards, replicas.Shard{Shard: uint64(i), Group: a.Group})
			}
		}
		digests := make(map[string][]uint64) // nodes by digest
		held := 0
		for _, member := range group.Members {
			if len(shards) == 0 || member.Learner {
				continue
			}
			digest, n, err := replicas.Digest(ctx, nodes[member.NodeId], shards)
			if err != nil {
				c.t.Fatalf("node %d: %v", member.NodeId, err)
			}
			digests[digest] = append(digests[digest], member.NodeId)
			held = n
			compared++
		}
		if len(digests) > 1 {
			c.t.Errorf("the replicas of group %d differ; nodes by digest: %v", group.Id, digests)
		}
		keys += held
	}
	if compared < len(c.nodes) {
		c.t.Errorf("only %d replicas were compared", compared)
	}
	return keys
}

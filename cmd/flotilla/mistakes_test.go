package main

import (
	"context"
	"io"
	"net"
	"os"
	"os/signal"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// testCluster is a cluster in virtual time that a test runs commands against.
type testCluster struct {
	*nodetest.Cluster
	t *testing.T
	// forward imitates port forwarding. If it is set, commands dial with it, and their only server is the forwarded
	// address, nodetest.ForwardedAddr.
	forward nodetest.Dialer
	// flags are added to each command line.
	flags string
}

// smallShape makes a cluster cheap to start.
var smallShape = cluster.Shape{Shards: 4, Groups: 1}

// withCluster runs a test in virtual time, with a cluster that has no nodes yet.
func withCluster(t *testing.T, test func(*testing.T, testCluster)) {
	// The first call of NotifyContext starts goroutines that never end, so it must happen outside the synctest
	// bubble.
	_, stop := signal.NotifyContext(t.Context(), os.Interrupt)
	stop()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) { test(t, testCluster{Cluster: c, t: t}) })
}

// startAnother starts a separate cluster with one node.
func (c testCluster) startAnother() testCluster {
	other := testCluster{Cluster: nodetest.NewSeparateCluster(c.t), t: c.t}
	other.Bootstrap(1, smallShape)
	return other
}

func (c testCluster) dial(ctx context.Context, addr string) (net.Conn, error) {
	return c.Dial(ctx, "tcp", addr)
}

// run runs a command line, and writes both of its outputs to out.
func (c testCluster) run(ctx context.Context, line string, in io.Reader, out io.Writer) int {
	servers, dial := strings.Join(c.Servers(), ","), c.dial
	if c.forward != nil {
		servers, dial = nodetest.ForwardedAddr, c.forward
	}
	args := append([]string{"--server=" + servers}, strings.Fields(c.flags+" "+line)...)
	return execute(ctx, rootCommandOf(&cli.Globals{Cluster: admin.Client{Dial: dial}}), args, in, out, out)
}

// expect runs a command line, which must exit with code and print want. It returns the output.
func (c testCluster) expect(line string, code int, want string) string {
	c.t.Helper()
	out, err := os.CreateTemp(c.t.TempDir(), "out") // Commands write from several goroutines.
	if err != nil {
		c.t.Fatal(err)
	}
	defer out.Close()
	got := c.run(c.t.Context(), line, strings.NewReader(""), out)
	printed, err := os.ReadFile(out.Name())
	if err != nil || got != code || !strings.Contains(string(printed), want) {
		c.t.Fatalf("%s: exit %d, %q, %v; want exit %d and %q", line, got, printed, err, code, want)
	}
	return string(printed)
}

// mustRun runs command lines that must succeed.
func (c testCluster) mustRun(lines ...string) {
	c.t.Helper()
	for _, line := range lines {
		c.expect(line, exitOK, "")
	}
}

func TestBenchLeavesTheKeysOfOthersAlone(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		const bench = "bench --keys 10 --clients 1 --duration 10ms"
		c.mustRun("put bench-00000003:a mine", "put bench-00000010 mine", bench+" --keep", bench+" --value-size 9")
		for _, value := range []string{"1", "a-longer-value"} {
			c.mustRun("put bench-00000009 " + value)
			c.expect(bench, exitFailed, "bench-00000009")
			c.expect("get bench-00000009", exitOK, value)
		}
		c.mustRun(bench + " --accept-loss")
	})
}

func TestInitWaitNoticesTwoClusters(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.mustRun("init --wait")
		other := c.startAnother()
		other.Stop(0)
		stray := c.AddNode()
		c.Nodes[stray].Name, c.Nodes[stray].DataDir = other.Nodes[0].Name, other.Nodes[0].DataDir
		c.Start(stray)
		c.WaitReady(stray)
		c.expect("init --wait", exitFailed, "different clusters")
		c.Stop(stray)
	})
}

func TestInitWaitWarnsOfAnotherNumberOfShards(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.expect("init --wait --shards 64", exitOK, "--shards 64 has no effect: the cluster exists already, and has 4 shards")
		for _, line := range []string{"init --wait", "init --wait --shards 4"} {
			if printed := c.expect(line, exitOK, "cluster "); strings.Contains(printed, "warning") {
				t.Errorf("%s printed %q, want no warning", line, printed)
			}
		}
	})
}

// TestAnEmptyFileOfUsersGetsAWarning checks that an empty file is accepted, because an aclfile of Redis may be empty.
func TestAnEmptyFileOfUsersGetsAWarning(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.expect("user set --file -", exitOK, "has no users")
	})
}

// TestANodeThatAGroupNeedsIsNotRemoved removes a dead node whose group still has two running replicas. One of them
// has lost log entries and cannot vote, so the removal must be refused.
func TestANodeThatAGroupNeedsIsNotRemoved(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(5, cluster.Shape{Shards: 4, Groups: 2})
		c.SetSetting("balancing", "off")
		_, nodes := c.groupToLose()
		rolledBackNode, neededNode := nodes[0], nodes[1]
		c.Stop(rolledBackNode)
		dir := t.TempDir()
		if err := os.CopyFS(dir, os.DirFS(c.Nodes[rolledBackNode].DataDir)); err != nil {
			t.Fatal(err)
		}
		c.Start(rolledBackNode)
		c.Settle()
		c.mustRun("bench --keys 40 --clients 1 --duration 10ms")
		c.Settle()
		c.Stop(rolledBackNode)
		c.Nodes[rolledBackNode].DataDir = dir
		c.Start(rolledBackNode)
		t.Log(c.WaitFailure(rolledBackNode))
		c.Kill(neededNode)
		time.Sleep(10 * time.Second)
		c.Start(rolledBackNode)
		time.Sleep(10 * time.Second)
		remove := "node remove " + c.Nodes[neededNode].Name
		c.expect(remove+" --dry-run", exitFailed, "lost log entries")
		c.expect(remove, exitFailed, "lost log entries")
		c.Start(neededNode)
		c.Settle()
		c.Kill(neededNode)
		time.Sleep(10 * time.Second)
		c.mustRun(remove)
		c.Stop(rolledBackNode)
	})
}

// groupToLose returns a group, and the indexes in c.Nodes of its three nodes. The config group keeps its majority if
// the first two of these nodes are lost.
func (c testCluster) groupToLose() (group uint64, nodes []int) {
	groups := c.Map().Groups
	hasReplicaOn := func(g *flotillav1.Group, i int) bool {
		return slices.ContainsFunc(g.Members, func(m *flotillav1.GroupMember) bool { return m.NodeId == c.ID(i) })
	}
	for _, g := range groups[1:] {
		nodes = slices.DeleteFunc(c.RunningNodes(), func(i int) bool { return !hasReplicaOn(g, i) })
		for position, i := range nodes {
			if len(groups[0].Members) == 5 || !hasReplicaOn(groups[0], i) {
				nodes[0], nodes[position] = nodes[position], nodes[0]
				return g.Id, nodes
			}
		}
	}
	c.t.Fatal("all groups are on the nodes of the config group")
	return 0, nil
}

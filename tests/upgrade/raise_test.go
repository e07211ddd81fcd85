//go:build process && long

package upgrade

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// These tests have a cluster below protocol.Serving raise itself, in each situation that docs/reference/upgrading.md lists.

// newOldCluster returns a cluster of the newest release that is below protocol.Serving, with data.
func newOldCluster(t *testing.T, shape cluster.Shape) (*mixedCluster, *testData) {
	t.Helper()
	old := releasedBuild(t, releases.Named("0.7.0"))
	c := newCluster(t, []build{old, old, old}, shape)
	data := newTestData(c, shape.Shards)
	data.write()
	return c, data
}

// filesLevel returns the feature level that a node's files are prepared for.
func (c *mixedCluster) filesLevel(i int) (level uint32) {
	c.t.Helper()
	text, err := os.ReadFile(filepath.Join(c.Nodes[i].DataDir, "log", "FORMAT"))
	if err == nil {
		_, err = fmt.Sscanf(string(text), "flotilla logstore %d", &level)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return level
}

// waitWaiting waits until the log and /readyz of a node say what it waits for. Its files must be unchanged.
func (c *mixedCluster) waitWaiting(i int, reason string) {
	c.t.Helper()
	c.Process(i).WaitLine(reason, wait.Deadline)
	if status, body := c.HTTPGet(i, "/readyz"); status == http.StatusOK || !strings.Contains(body, reason) {
		c.t.Errorf("/readyz answers %d %q, want that the node waits for %q", status, body, reason)
	}
	if level := c.filesLevel(i); level >= protocol.Serving {
		c.t.Errorf("a node that waits has prepared its files for level %d", level)
	}
}

// startWithUpgradeData starts a node with the current build and --upgrade-data.
func (c *mixedCluster) startWithUpgradeData(i int) {
	c.t.Helper()
	adjust := c.Adjust
	c.Adjust = func(i int, line []string) []string { return append(adjust(i, line), "--upgrade-data") }
	c.start(i, currentBuild(c.t))
	c.Adjust = adjust
}

// waitRaised waits until the config group has protocol.Serving. It must not get any further by itself.
func (c *mixedCluster) waitRaised() {
	c.t.Helper()
	wait.For(c.t, "the raise of the cluster", func() bool { return c.Map().Level == protocol.Serving })
}

func TestARollFromAnOldReleaseWaitsAndGoesBack(t *testing.T) {
	t.Parallel()
	c, data := newOldCluster(t, cluster.Shape{Shards: 8, Groups: 3})
	old := c.builds[2]
	c.Stop(2)
	c.startWithUpgradeData(2)
	c.waitWaiting(2, "(n1, n2): stop all nodes")
	if text := c.MustRun("upgrade", "status"); !strings.Contains(text, "stop all nodes") || strings.Contains(text, "restart it") {
		t.Errorf("upgrade status must advise a stop of all nodes, and no further roll:\n%s", text)
	}
	data.check()
	c.Kill(2)
	c.start(2, old)
	c.WaitReady(2)
	data.check()
}

func TestAnOldClusterIsRaisedWithoutANode(t *testing.T) {
	t.Parallel()
	c, data := newOldCluster(t, cluster.Shape{Shards: 8, Groups: 3})
	old, current := c.builds[2], currentBuild(t)
	c.KillAll()
	c.start(0, current)
	c.start(1, current)
	c.waitWaiting(0, "the other nodes (n3)")
	c.waitWaiting(1, "the other nodes (n3)")
	for _, args := range [][]string{{"status"}, {"node", "remove", "n3"}} {
		if _, stderr, _ := c.Run(args...); !strings.Contains(stderr, "--upgrade-data") {
			t.Errorf("%v prints %q, want what the nodes wait for", args, stderr)
		}
	}

	c.Kill(1)
	c.startWithUpgradeData(1)
	c.waitRaised()
	data.check()
	c.WaitReady(0)
	if err := c.RedisWith(redis.Options{Addr: c.FinderAddr(0)}).Ping(t.Context()).Err(); err != nil {
		t.Errorf("the finder port has not opened after the raise: %v", err)
	}
	if events := c.MustRun("events"); !strings.Contains(events, "silent nodes: ") {
		t.Errorf("the events do not name the silent node:\n%s", events)
	}

	c.start(2, old)
	c.Process(2).WaitLine("to release 0.8.0 or a later one", wait.Deadline)
	c.restart(2, current)
	c.waitHealthy()
	c.checkReplicasEqual()
	c.wantStartRefused(old, 0)
}

// TestTheRaiseSurvivesKills kills all nodes after each step: while one waits, when one has prepared its files, when the
// config group has the level, and when the nodes serve.
func TestTheRaiseSurvivesKills(t *testing.T) {
	t.Parallel()
	c, data := newOldCluster(t, cluster.Shape{Shards: 8, Groups: 3})
	current := currentBuild(t)
	moveIDs := data.startMoves()
	c.KillAll()
	c.start(0, current)
	c.waitWaiting(0, "the other nodes (n2, n3)")
	c.Kill(0)
	for _, awaitStep := range []func(){
		func() {
			wait.For(t, "prepared files", func() bool { return max(c.filesLevel(0), c.filesLevel(1), c.filesLevel(2)) == protocol.Serving })
		},
		c.waitRaised,
		c.waitHealthy,
	} {
		for i := range c.Nodes {
			c.start(i, current)
		}
		awaitStep()
		c.KillAll()
	}
	c.StartAll()
	for _, id := range moveIDs {
		if move := c.WaitMove(id); !move.Verified {
			t.Errorf("move %d has ended as %s", id, move.Phase)
		}
	}
	c.waitHealthy()
	data.check()
	c.checkReplicasEqual()
}

// TestOldGroupsWithoutAMajority opens an old cluster of which one node is left. The operator recovers the config group,
// which then raises itself, and then the other groups.
func TestOldGroupsWithoutAMajority(t *testing.T) {
	t.Parallel()
	c, data := newOldCluster(t, cluster.Shape{Shards: 8, Groups: 2})
	c.checkReplicasEqual()
	c.KillAll()
	c.Nodes = c.Nodes[:1]
	c.MustRun("config", "recover", "--data-dir", c.Nodes[0].DataDir, "--accept-loss")
	c.startWithUpgradeData(0)
	c.waitRaised()
	for _, group := range []string{"2", "3"} {
		c.waitSuccess("group", "recover", group, "--accept-loss")
	}
	data.checkKeys(func(got, written uint64) bool { return got == written })
}

// With enforced rights, the nodes must accept each other's questions although none has started a replica.
func TestAnOldClusterWithTLSIsRaised(t *testing.T) {
	t.Parallel()
	r := beginAccessRollFrom(t, releases.Named("0.7.0"), tlstest.NewCA(t, "ca"), 3 /* nodes */)
	r.withCommandsOf(r.old, func() {
		r.MustRun("user", "set", "ops", "on ~* &* +@all")
		r.MustRun("access", "enforce")
		r.MustRun("put", "greeting", "hello")
	})
	r.restartAll(syscall.SIGKILL, r.current)
	if got := r.MustRun("get", "greeting"); !strings.Contains(got, "hello") {
		t.Errorf("got %q, want hello", got)
	}
}

func TestAnOldFrozenClusterIsRaised(t *testing.T) {
	t.Parallel()
	c, data := newOldCluster(t, cluster.Shape{Shards: 8, Groups: 2})
	c.withCommandsOf(c.builds[0], func() { c.MustRun("freeze") })
	c.KillAll()
	for i := range c.Nodes {
		c.start(i, currentBuild(t))
	}
	c.waitRaised()
	if _, stderr, code := c.Run("put", "greeting", "hello"); code == 0 || !strings.Contains(stderr, "frozen") {
		t.Errorf("a put exits with %d and prints %q, want that the cluster is still frozen", code, stderr)
	}
	c.waitSuccess("freeze", "--undo")
	data.check()
}

// TestARollFromTheLastReleaseBelowItsLevel rolls a cluster whose operator has not finished the upgrade to 0.8.0.
func TestARollFromTheLastReleaseBelowItsLevel(t *testing.T) {
	t.Parallel()
	c, data := newOldCluster(t, cluster.Shape{Shards: 8, Groups: 3})
	last, current := releasedBuild(t, releases.Named("0.8.0")), currentBuild(t)
	c.join(c.builds[0])
	c.restartAll(syscall.SIGTERM, last)
	c.Settle()
	// The new node must not lead the config group, which it would raise at once. So it gets no replica of it.
	var configNodes []uint64
	for _, member := range c.Map().Groups[raft.ConfigGroup-1].Members {
		configNodes = append(configNodes, member.NodeId)
	}
	upgraded := slices.IndexFunc(c.RunningNodes(), func(i int) bool { return !slices.Contains(configNodes, c.ID(i)) })
	silent := slices.IndexFunc(c.RunningNodes(), func(i int) bool { return i != upgraded && i != 0 })
	if upgraded <= 0 {
		t.Fatalf("the config group is on the nodes %v", configNodes)
	}

	c.Stop(upgraded)
	c.Kill(silent)
	c.startWithUpgradeData(upgraded)
	c.Process(upgraded).WaitLine("node started", wait.Deadline)
	wait.For(t, "the node waits for the raise", func() bool {
		_, body := c.HTTPGet(upgraded, "/readyz")
		return strings.Contains(body, "all nodes must be up")
	})
	// Groups with a replica on the silent node need the vote of the new one, and a leader of 0.8.0.
	data.check()
	if _, stderr, code := c.Run("get", "key-0", "--timeout", "2s"); code == 0 || !regexp.MustCompile(`feature level 7\b`).MatchString(stderr) {
		t.Errorf("a get of this build exits with %d and prints %q, want that it names the cluster's level", code, stderr)
	}

	c.waitSuccess("node", "remove", c.Nodes[silent].Name)
	c.waitRaised()
	c.WaitReady(upgraded)
	for _, i := range c.RunningNodes() {
		if c.builds[i] != current {
			c.restart(i, current)
			c.waitHealthy()
		}
	}
	data.check()
}

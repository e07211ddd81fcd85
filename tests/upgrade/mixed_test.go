//go:build process && long

package upgrade

import (
	"flag"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

var allMixtures = flag.Bool("orders", false, "TestMixed tries every mixture of three nodes, not only one")

// readCommands lists the read-only commands. The commands of each build must work with the nodes of the other.
var readCommands = [][]string{
	{"status"}, {"status", "-o", "json"}, {"node", "list"}, {"group", "list"}, {"shard", "list"}, {"shard", "locate", "greeting"},
	{"move", "list"}, {"events"}, {"config", "show"}, {"plan", "--what-if", "--add-groups", "1"}, {"explain", "shard", "1"}, {"get", "greeting"}, {"get", "greeting", "--follower"},
	{"scan", "--prefix", "greet"},
}

// TestMixed runs clusters of old and new nodes. The first node initializes the cluster and leads the config group.
// Clients of both builds run continuously while shards move, one node of each build is killed with -9, and a fourth
// node joins and leaves. The commands of both builds must work at each node.
func TestMixed(t *testing.T) {
	r := releases.Latest()
	old, current := releasedBuild(t, r), currentBuild(t)
	programs := []string{loadProgram(t, r), currentProgram(t, "load")}
	mixtures := [][]build{{current, old, old}, {old, current, current}, {old, current, old}, {current, old, current}}
	if !*allMixtures {
		mixtures = mixtures[:1]
	}
	for _, builds := range mixtures {
		t.Run(builds[0].name+","+builds[1].name+","+builds[2].name, func(t *testing.T) { runMixedCluster(t, programs, builds, old, current) })
	}
}

func runMixedCluster(t *testing.T, programs []string, builds []build, old, current build) {
	const shards = 16
	c := newCluster(t, builds, cluster.Shape{Shards: shards, Groups: 3})
	var loads []*processes.Process
	for _, program := range programs {
		loads = append(loads, c.startLoad(program))
	}
	mover := c.startMoves(shards, []uint64{2, 3, 4})
	for _, b := range []build{old, current} {
		for i := range c.Nodes {
			c.withCommandsOf(b, func() { c.tryCommands(i, "hello from "+b.name) })
		}
	}
	// The first two nodes run different builds.
	for i := range 2 {
		c.Kill(i)
		c.start(i, builds[i])
		c.WaitReady(i)
		c.waitHealthy()
	}
	c.addAndRemoveNode(old, current)
	c.addAndRemoveNode(current, old)

	mover.end(c)
	for _, load := range loads {
		c.checkLoad(load)
	}
	c.checkReplicasEqual()
	c.finishAndVerify()
}

// currentProgram builds a program of testdata with the current client.
func currentProgram(t testing.TB, name string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name+"-present")
	if out, err := exec.Command("go", "build", "-o", path, "./testdata/"+name).CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return path
}

// tryCommands runs commands against one node.
func (c *mixedCluster) tryCommands(i int, greeting string) {
	c.t.Helper()
	if out := c.MustRun("put", "greeting", greeting, "--server", c.GRPC(i)); out != "" {
		c.t.Errorf("put of %q at %s prints %q", greeting, c.Nodes[i].Name, out)
	}
	for _, args := range readCommands {
		out := c.runWithAllNodesUp(append(args, "--server", c.GRPC(i))...)
		hasWrongValue := args[0] == "get" && strings.TrimSpace(out) != greeting
		if out == "" || hasWrongValue {
			c.t.Errorf("after the put of %q, flotilla %s at %s prints %q", greeting, strings.Join(args, " "), c.Nodes[i].Name, out)
		}
	}
	kv := c.ClientInZone(c.Nodes[i].Zone)
	defer kv.Close()
	// Read several times, because the first reads always go to the leader.
	for range 20 {
		if item, err := kv.Get(c.t.Context(), "greeting"); err != nil || string(item.Value) != greeting {
			c.t.Errorf("a client near %s reads %q, %v; want %q", c.Nodes[i].Name, item.Value, err, greeting)
		}
	}
}

// runWithAllNodesUp is like MustRun, but repeats a command that is refused because too few nodes are up. On a busy
// machine, a node that gets no CPU time counts as down for a moment.
func (c *mixedCluster) runWithAllNodesUp(args ...string) (stdout string) {
	c.t.Helper()
	wait.NoError(c.t, func() (err error) {
		stdout, err = c.TryRun(c.t.Context(), args...)
		if err != nil && !strings.Contains(err.Error(), "nodes are up, and a group needs") {
			return wait.Permanent(err)
		}
		return err
	})
	return stdout
}

// addAndRemoveNode adds a node of one build, and drains and removes it with the commands of another.
func (c *mixedCluster) addAndRemoveNode(nodeBuild, commandBuild build) {
	c.t.Helper()
	i, name := c.addNode(), "extra-of-"+nodeBuild.name
	c.Nodes[i].Name, c.Nodes[i].DataDir = name, filepath.Join(c.t.TempDir(), name)
	c.start(i, nodeBuild)
	c.WaitReady(i)
	c.withCommandsOf(commandBuild, func() {
		c.runWithAllNodesUp("node", "drain", name, "--server", c.GRPC(0))
		c.waitSuccess("node", "remove", name, "--server", c.GRPC(0)) // succeeds once the node is empty
	})
	c.Process(i).WaitExit(wait.Deadline)
	c.Nodes = c.Nodes[:i]
}

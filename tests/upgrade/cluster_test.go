//go:build process

package upgrade

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
	"github.com/flotilla-kv/flotilla/tests/internal/replicas"
)

// build is one build of the product.
type build struct {
	name string
	path string
	// level is the highest feature level that the build supports.
	level uint32
}

// currentBuild returns the build under test.
func currentBuild(t testing.TB) build {
	t.Helper()
	return build{name: "present", path: processes.ProductBinary(t), level: protocol.Highest}
}

// releasedBuild returns the build of an earlier release.
func releasedBuild(t testing.TB, r releases.Release) build {
	t.Helper()
	return build{name: r.Version, path: r.Binary(t), level: r.Level}
}

// mixedCluster is a cluster whose nodes may run different builds. Commands use the current build.
type mixedCluster struct {
	*processes.Cluster
	t testing.TB
	// builds holds the build with which each node was last started.
	builds map[int]build
}

// newCluster starts one node for each build, and initializes the cluster with the first build's command. The functions
// prepare may change the cluster before its nodes start.
func newCluster(t testing.TB, builds []build, shape cluster.Shape, prepare ...func(*mixedCluster)) *mixedCluster {
	t.Helper()
	c := &mixedCluster{Cluster: processes.New(t, len(builds)), t: t, builds: make(map[int]build)}
	c.Adjust = func(i int, line []string) []string {
		line = append([]string{c.builds[i].path}, line[1:]...)
		if c.builds[i].level >= protocol.Level3 {
			line = append(line, "--etcd-listen", c.Etcd(i))
		}
		return line
	}
	for _, f := range prepare {
		f(c)
	}
	for i, b := range builds {
		c.Nodes[i].Zone = zoneOf(i) // with zones, reads go to followers of either build
		c.start(i, b)
	}
	c.withCommandsOf(builds[0], func() { c.Bootstrap(len(builds), shape) })
	return c
}

// zoneOf returns the zone of the node with the index i.
func zoneOf(i int) string { return string(rune('a' + i%3)) }

// addNode adds a node with a zone, and returns its index. From release 0.5.0 on, a node without a zone gets no replicas
// while the others have zones.
func (c *mixedCluster) addNode() int {
	c.t.Helper()
	i := c.AddNode()
	c.Nodes[i].Zone = zoneOf(i)
	return i
}

// withCommandsOf calls action with build b as the binary for commands.
func (c *mixedCluster) withCommandsOf(b build, action func()) {
	c.t.Helper()
	c.Binary = b.path
	action()
	c.Binary = ""
}

// start starts a node with a build.
func (c *mixedCluster) start(i int, b build) {
	c.t.Helper()
	c.t.Logf("%s starts with %s", c.Nodes[i].Name, b.name)
	c.builds[i] = b
	c.Start(i)
}

// restart stops a node and starts it with a build.
func (c *mixedCluster) restart(i int, b build) {
	c.t.Helper()
	c.Stop(i)
	c.start(i, b)
	c.WaitReady(i)
}

// waitHealthy runs the check that docs/upgrading.md requires between two restarts. Unlike Settle, it does not wait for
// shard moves.
func (c *mixedCluster) waitHealthy() {
	c.t.Helper()
	c.waitSuccess("status", "--check")
}

// waitSuccess repeats a command until it succeeds.
func (c *mixedCluster) waitSuccess(args ...string) {
	c.t.Helper()
	wait.NoError(c.t, func() error {
		_, err := c.TryRun(c.t.Context(), args...)
		return err
	})
}

// finishAndVerify completes the upgrade, and checks that flotilla verify finds no damage in the data of earlier releases.
func (c *mixedCluster) finishAndVerify() {
	c.t.Helper()
	for i := range c.Nodes {
		if current := currentBuild(c.t); c.builds[i] != current {
			c.restart(i, current)
		}
	}
	c.waitSuccess("upgrade", "finish")
	c.MustVerify()
}

// checkReplicasEqual checks that the replicas of each group hold the same keys, values and versions.
func (c *mixedCluster) checkReplicasEqual() {
	c.t.Helper()
	keys, err := replicas.Compare(c.Cluster.Cluster)
	if err != nil || keys == 0 {
		c.t.Fatalf("comparing the replicas found %d keys and error %v, want some keys that are equal in all replicas", keys, err)
	}
	c.t.Logf("%d keys, equal in all replicas", keys)
}

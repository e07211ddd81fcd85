//go:build process && long

package upgrade

import (
	"fmt"
	"slices"
	"syscall"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestDirectories has an old release fill the data directories of a cluster. It then stops all nodes at once and starts
// them with the current build, while shards move and a new replica is being created. After each switch, every key must
// be present, a retried write must get its original response, and the moves must continue. With the last release it
// also goes back.
func TestDirectories(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, r releases.Release) {
		const shards = 16
		old, current := releasedBuild(t, r), currentBuild(t)
		c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: shards, Groups: 3})
		data := newTestData(c, shards)
		data.write()
		c.join(old)
		type step struct {
			signal    syscall.Signal
			nextBuild build
		}
		steps := []step{{syscall.SIGKILL, current}}
		if r == releases.Latest() {
			steps = append(steps, step{syscall.SIGKILL, old}, step{syscall.SIGTERM, current}, step{syscall.SIGTERM, old}, step{syscall.SIGKILL, current})
		}
		for _, step := range steps {
			moveIDs := data.startMoves()
			previousName := c.builds[0].name
			c.restartAll(step.signal, step.nextBuild)
			t.Logf("from %s to %s after %v: %s", previousName, step.nextBuild.name, step.signal, c.describeMoves())
			data.check()
			for _, id := range moveIDs {
				if move := c.WaitMove(id); !move.Verified {
					t.Errorf("move %d has ended as %s", id, move.Phase)
				}
			}
		}
		c.waitHealthy()
		c.checkReplicasEqual()
		c.tryCommands(0, "hello")
		c.explainFirstDecision()
		c.finishAndVerify()
	})
}

// explainFirstDecision checks that a decision of the release that has created the cluster can be shown.
func (c *mixedCluster) explainFirstDecision() {
	c.t.Helper()
	if text := c.MustRun("explain", "decision", "1"); text == "" {
		c.t.Error("explain decision has printed nothing")
	}
}

// join adds a node, and returns as soon as it has a replica.
func (c *mixedCluster) join(b build) {
	c.t.Helper()
	i := c.addNode()
	c.start(i, b)
	wait.For(c.t, "a replica on the new node", func() bool {
		return slices.ContainsFunc(c.Status().Nodes, func(n *flotillav1.NodeStatus) bool { return n.Node.Name == c.Nodes[i].Name && n.Replicas > 0 })
	})
}

// restartAll stops all nodes at once and starts them with another build.
func (c *mixedCluster) restartAll(signal syscall.Signal, b build) {
	c.t.Helper()
	for i := range c.Nodes {
		c.Process(i).Signal(signal)
	}
	for i := range c.Nodes {
		c.Process(i).WaitExit(wait.Deadline)
	}
	for i := range c.Nodes {
		c.start(i, b)
	}
	for i := range c.Nodes {
		c.WaitReady(i)
	}
}

// describeMoves counts the moves in each phase, for the log.
func (c *mixedCluster) describeMoves() string {
	phases := make(map[string]int)
	for _, m := range c.moves() {
		phases[m.Phase]++
	}
	return fmt.Sprintf("moves by phase: %v", phases)
}

//go:build process && long

package process

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestBalancedAfterTwoNodesJoin checks that move wait --balanced covers all the work for new nodes, under load.
func TestBalancedAfterTwoNodesJoin(t *testing.T) {
	c := bootstrapInZones(t, nil, "--shards", "64")
	data := rows{count: 10_000, seed: 1, isStarved: true}
	data.load(t, c.RESP(0))
	load := startCheckedLoad(t, c)
	runWaitBalanced(t, c)
	groupsBefore := len(c.Map().Groups)

	addInZones(c, 5)
	c.StartAll()
	wait.For(t, "the registration of the new nodes", func() bool { return len(c.Map().Nodes) == 5 })
	runWaitBalanced(t, c)
	m := c.Map()
	if len(m.Groups) <= groupsBefore || verifiedMoves(c) == 0 {
		t.Errorf("the cluster has %d groups after %d, and no more work: want new groups with shards", len(m.Groups), groupsBefore)
	}
	for _, n := range c.Status().Nodes {
		if n.Replicas < 3 || n.Leaders < 1 {
			t.Errorf("%s has %d replicas and leads %d groups, want its share", n.Node.Name, n.Replicas, n.Leaders)
		}
	}

	// The planner's longest usual wait is 30 seconds.
	pause(t.Context(), 45*time.Second)
	if c.Map().Revision != m.Revision {
		t.Errorf("the cluster has changed after it was balanced:\n%s", c.MustRun("events"))
	}
	load.check(t, "3 to 5 nodes", false /* mayFail */)
	data.check(t, c.RESP(3))
}

func runWaitBalanced(t *testing.T, c *processes.Cluster) {
	t.Helper()
	began := time.Now()
	stdout, stderr, code := c.StartCommand("move", "wait", "--balanced", "--server", c.GRPC(0)).Wait(rebalanceDeadline)
	if code != 0 || !strings.Contains(stdout, "the cluster is balanced") {
		t.Fatalf("move wait --balanced: exit %d: %s%s", code, stderr, stdout)
	}
	t.Logf("move wait --balanced has returned after %v:\n%s", time.Since(began).Round(time.Second), stderr)
}

//go:build process && long

package process

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestFiveNodesAreReplacedByOneOrder drains all voters of the config group at once, and then kills their nodes.
func TestFiveNodesAreReplacedByOneOrder(t *testing.T) {
	c := processes.Bootstrap(t, 5, cluster.Shape{Shards: 16, Groups: 2})
	c.MustRun("put", "key", "value")
	for range 5 {
		i := c.AddNode()
		c.Start(i)
		c.WaitReady(i)
	}
	mustReach(t, c, "node", "drain", "n1", "n2", "n3", "n4", "n5")
	for i := range 5 {
		c.Kill(i)
	}
	c.MustRun("settings", "set", "balancing", "off", "--server", c.GRPC(5))
	if got := c.MustRun("get", "key", "--server", c.GRPC(5)); strings.TrimSpace(got) != "value" {
		t.Errorf("the key is %q", got)
	}
}

// TestALostZoneIsRepaired kills two of five nodes, which are more than a third.
func TestALostZoneIsRepaired(t *testing.T) {
	c := processes.New(t, 0)
	for _, zone := range []string{"a", "a", "b", "b", "c"} {
		c.Nodes[c.AddNode()].Zone = zone
	}
	c.Bootstrap(5, cluster.Shape{Shards: 16, Groups: 2})
	c.MustRun("put", "key", "value")
	if forecast := c.MustRun("plan", "--what-if", "--lose", "n3,n4"); !strings.Contains(forecast, "repairs would begin only after 1h") {
		t.Errorf("the forecast does not tell of the wait:\n%s", forecast)
	}
	lost := []uint64{c.ID(2), c.ID(3)}
	c.Kill(2)
	c.Kill(3)
	for _, command := range [][]string{{"status", "--check"}, {"explain", "node", "n3"}, {"move", "list"}} {
		wait.NoError(t, func() error {
			if stdout, stderr, _ := c.Run(command...); !strings.Contains(stdout+stderr, "begins at") {
				return fmt.Errorf("%v does not say when the repair begins:\n%s%s", command, stdout, stderr)
			}
			return nil
		})
	}

	c.MustRun("settings", "set", "replace-after", "2s")
	isInTransit := func(m *flotillav1.GroupMember) bool { return m.Learner || slices.Contains(lost, m.NodeId) }
	wait.For(t, "the data groups have three replicas on the other nodes", func() bool {
		return !slices.ContainsFunc(c.Map().Groups[1:], func(g *flotillav1.Group) bool {
			return len(g.Members) != 3 || slices.ContainsFunc(g.Members, isInTransit)
		})
	})
	if got := c.MustRun("get", "key"); strings.TrimSpace(got) != "value" {
		t.Errorf("the key is %q", got)
	}
}

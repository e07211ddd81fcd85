package virtual

import (
	"maps"
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestTheConfigGroupIsSpreadOverZones adds nodes zone by zone, so that the config group starts out in a single zone.
// It must spread as further zones appear.
func TestTheConfigGroupIsSpreadOverZones(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		add := func(zone string) int {
			i := c.AddNode()
			c.Nodes[i].Zone = zone
			return i
		}
		for range 3 {
			add("a")
		}
		c.Bootstrap(3, cluster.Shape{Groups: 1})
		c.Start(add("b"))
		c.Start(add("c"))
		c.WaitForPreferredLeaders = false
		warning := func() string { s := c.Status(); return report.SurvivalOf(s).ZoneWarning(s) }
		wait.For(t, "three voters are in three zones", func() bool { return warning() == "" })
		c.Settle()
		if members := c.Map().Groups[0].Members; len(members) != 3 {
			t.Errorf("the config group has the members %v, want three, because three of five would be in one zone", members)
		}
		c.Start(add("b"))
		wait.For(t, "five voters", func() bool { return len(c.Map().Groups[0].Members) == 5 && warning() == "" })
		c.Settle()
		m, voters := c.Map(), make(map[string]int)
		for _, member := range m.Groups[0].Members {
			voters[m.Nodes[slices.IndexFunc(m.Nodes, func(n *flotillav1.Node) bool { return n.Id == member.NodeId })].Zone]++
		}
		if want := map[string]int{"a": 2, "b": 2, "c": 1}; !maps.Equal(voters, want) {
			t.Errorf("the config group has the voters %v, want %v", voters, want)
		}
		for i := range 3 {
			c.Kill(i)
		}
		c.Map() // fails unless the config group still has a majority
		if _, err := c.Client(3).Put(t.Context(), "key", nil); err != nil {
			t.Errorf("a write after the loss of zone a has failed: %v", err)
		}
	})
}

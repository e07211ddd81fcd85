//go:build process && long

package upgrade

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestTeamsRecordThroughAnUpgrade gives orders and clears keys in a mixed cluster, and with the commands of 0.6.0 after
// the upgrade.
func TestTeamsRecordThroughAnUpgrade(t *testing.T) {
	t.Parallel()
	var old build
	for _, r := range releases.All {
		if r.Version == "0.6.0" {
			old = releasedBuild(t, r)
		}
	}
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: 16, Groups: 3})
	c.restart(0, currentBuild(t))
	c.waitHealthy()
	c.waitSuccess("group", "transfer-leader", "1", c.Nodes[0].Name, "--wait")
	c.waitSuccess("user", "set", "batch", "on")
	wait.NoError(t, func() error { return c.Redis(0).FlushDB(t.Context()).Err() })
	wait.NoError(t, func() error { return c.Redis(0).Eval(t.Context(), "redis.call('flushdb') return 1", nil).Err() })
	c.waitSuccess("del", "--prefix", "mixed:")
	c.Process(0).WaitLine("kind=set-user", wait.Deadline)
	c.Process(0).WaitLine("a client clears keys", wait.Deadline)
	if table := c.MustRun("events", "--people", "--server", c.GRPC(1)); !strings.Contains(table, "set-user") || strings.Contains(table, "register") {
		t.Errorf("an old node lists these orders:\n%s", table)
	}
	c.waitHealthy()

	c.finishAndVerify()
	for _, key := range strings.Fields("a b c d e f g h i j k l") {
		c.waitSuccess("put", "old:"+key, "1")
	}
	c.withCommandsOf(old, func() { c.MustRun("del", "--prefix", "old:") })
	wait.For(t, "the event", func() bool { return strings.Contains(c.MustRun("events", "--people"), `"old:"`) })
	c.MustVerify()
	table := c.MustRun("events", "--people")
	if strings.Count(table, `"old:"`) != 1 || !strings.Contains(table, "set-user") || !strings.Contains(table, "raise-level") {
		t.Errorf("want the orders, and one line for the clear:\n%s", table)
	}
	c.withCommandsOf(old, func() { t.Log(c.MustRun("events", "--limit", "3")) })
}

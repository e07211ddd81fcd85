package virtual

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/tests/internal/contended"
)

// TestContendedHistories runs the load of package contended while hot shards move and their leaders are killed.
func TestContendedHistories(t *testing.T) {
	t.Parallel()
	runContended(t, 1, 2*time.Millisecond, []fault{movedShard, killedLeader})
}

// runContended aims each fault at the group of a random hot key. delay applies to the links between nodes.
func runContended(t *testing.T, seed uint64, delay time.Duration, faults []fault) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		addInZones(c, "a", "b", "c")
		c.Bootstrap(nodes, cluster.Shape{Shards: 16, Groups: 3})
		c.SetSetting("balancing", "off") // The planner must not move a shard while the test does.
		c.WaitForPreferredLeaders = false
		c.SetDelay(delay)
		load := contended.Start(t, c.Cluster.Cluster, contended.Options{
			Nodes: []int{0, 1}, Period: 200*time.Millisecond + 20*delay, LatenessMax: time.Millisecond, Seed: seed,
		})
		load.WaitProgress()
		random := rand.New(rand.NewPCG(seed, 0))
		for _, f := range faults {
			s := &scenario{Cluster: c, fault: f, t: t, key: load.HotKeys()[random.IntN(len(load.HotKeys()))]}
			shard, group := c.Locate(s.key)
			s.targetGroup(group)
			s.scheduleFault(0)
			t.Logf("%s: group %d, with the leader %s", f.name, group, c.Nodes[s.leader].Name)
			s.runFault()
			if _, now := c.Locate(s.key); now != group {
				c.MoveShard(shard, group) // Hot keys in one group would need no bundles.
			}
			load.WaitProgress()
		}
		// Without turns, an Update needs about three attempts.
		if n := load.Finish(); 2*n.Attempts > 5*n.Updates {
			t.Errorf("%d Updates have made %d attempts, want at most 2.5 each", n.Updates, n.Attempts)
		}
	})
}

package flotillatest

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestStartWaitsLittle checks how long a start takes in virtual time, in which only timers
// and messages take time. The limits stay below one second to leave real starts time for
// CPU and disk.
func TestStartWaitsLittle(t *testing.T) {
	for nodes, limit := range map[int]time.Duration{1: 400 * time.Millisecond, 3: 750 * time.Millisecond} {
		nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
			// Real clusters do not set WaitForPreferredLeaders either, so the times here are like theirs.
			c.WaitForPreferredLeaders = false
			began := time.Now()
			c.Bootstrap(nodes, shape)
			if took := time.Since(began); took > limit {
				t.Errorf("%d nodes are ready after %v, want at most %v", nodes, took, limit)
			}
		})
	}
}

// TestTheFirstGroupsAreSpread checks that the first groups use several nodes, although the
// first node could hold them all.
func TestTheFirstGroupsAreSpread(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Groups: 3, Replicas: 1})
		used := make(map[uint64]bool)
		for _, g := range c.Map().Groups {
			if g.Id != uint64(raft.ConfigGroup) {
				used[g.Members[0].NodeId] = true
			}
		}
		if len(used) < 2 {
			t.Errorf("the groups are on the nodes %v, want at least two nodes", used)
		}
	})
}

//go:build process && long

package upgrade

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/contended"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestContendedHistoriesOnMixedNodes runs the load of package contended with nodes of the last release.
// It uses the Redis ports of both builds. Each build leads all groups for a while, and then they share
// them. Meanwhile hot shards move, and leaders are killed.
func TestContendedHistoriesOnMixedNodes(t *testing.T) {
	old := releasedBuild(t, releases.Latest())
	const oldNode, newNode, otherOldNode = 0, 1, 2
	const firstGroup = 2
	c := newCluster(t, []build{old, currentBuild(t), old}, cluster.Shape{Shards: 16, Groups: 3})
	c.SetSetting("balancing", "off")
	load := contended.Start(t, c.Cluster.Cluster, contended.Options{Nodes: []int{oldNode, newNode}, Period: 200 * time.Millisecond, Seed: rand.Uint64()})
	for round, leaders := range [][]int{
		{otherOldNode, otherOldNode, otherOldNode},
		{newNode, newNode, newNode},
		{oldNode, otherOldNode, newNode}, // The last group decides.
		{newNode, otherOldNode, oldNode},
	} {
		for i, node := range leaders {
			processes.TransferLeader(c.Cluster, uint64(firstGroup+i), node)
		}
		load.WaitProgress()
		key := load.HotKeys()[round%len(load.HotKeys())]
		shard, group := c.Locate(key)
		c.MoveShardOf(key)
		load.WaitProgress()
		c.MoveShard(shard, group)

		victim := leaders[len(leaders)-1]
		c.Kill(victim)
		c.start(victim, c.builds[victim])
		c.WaitReady(victim)
		c.waitHealthy()
		load.WaitProgress()
	}
	load.Finish()
	c.checkReplicasEqual()
	c.finishAndVerify()
}

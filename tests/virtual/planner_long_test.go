//go:build long

package virtual

import (
	"fmt"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

// restartWithCPULimit restarts the nodes one by one with the given CPU limit. Each stays away until it is marked down.
func (e *elasticCluster) restartWithCPULimit(millicores int) {
	e.Adjust = func(_ int, o *node.Options) {
		o.Cores = 64
		o.Millicores = millicores
	}
	for i := range e.Nodes {
		e.Stop(i)
		time.Sleep(10 * time.Second)
		e.Start(i)
		e.Settle()
	}
}

// awaitGroups waits until the cluster has settled with want groups. It returns the number of moves so far, and their
// total bytes.
func (e *elasticCluster) awaitGroups(want int) (moves int, bytes int64) {
	e.t.Helper()
	wait.Within(e.t, 10*time.Minute, func() error {
		time.Sleep(time.Second)
		groups := e.Status().Groups[1:]
		for _, g := range groups {
			if len(groups) != want || g.Shards == 0 {
				return fmt.Errorf("there are %d groups, and group %d has %d shards", len(groups), g.Id, g.Shards)
			}
		}
		return e.CheckSettled()
	})
	response, err := e.ClusterClient(0).ListMoves(e.t.Context(), new(flotillav1.ListMovesRequest))
	if err != nil {
		e.t.Fatal(err)
	}
	for _, m := range response.Moves {
		bytes += m.BytesTotal
	}
	return len(response.Moves), bytes
}

// TestLongShardsGetTheirOwnGroupsAndBack gives the nodes more cores and then fewer, while a client checks its writes.
// The number of groups must follow.
func TestLongShardsGetTheirOwnGroupsAndBack(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const keys, valueBytes = 1000, 10_000
		e := newElasticCluster(t, c, 16, keys, valueBytes)
		e.restartWithCPULimit(24_000)
		moves, bytes := e.awaitGroups(16)
		t.Logf("to 16 groups: %d moves have copied %d of %d bytes", moves, bytes, keys*valueBytes)

		// Three nodes of this size call for more than four groups, but two would not. Even so, the loss of one node
		// must not make the planner remove groups.
		e.restartWithCPULimit(12_000)
		c.Kill(2)
		time.Sleep(6 * time.Minute)
		c.Start(2)
		if laterMoves, _ := e.awaitGroups(16); laterMoves != moves {
			t.Errorf("fewer cores and a lost zone have caused %d moves", laterMoves-moves)
		}

		e.restartWithCPULimit(2000)
		allMoves, allBytes := e.awaitGroups(3)
		t.Logf("back to 3 groups: %d moves have copied %d bytes", allMoves-moves, allBytes-bytes)
		e.checkValues()
	})
}

func TestLongARollingRestartMovesNoShard(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		e := newElasticCluster(t, c, 128 /* shards */, 200 /* keys */, 1000 /* valueBytes */)
		time.Sleep(2 * time.Minute)
		before, _ := e.awaitGroups(4)
		e.restartWithCPULimit(2000)
		time.Sleep(2 * time.Minute)
		if after, _ := e.awaitGroups(4); after != before {
			t.Errorf("the rolling restart has moved %d shards, want none", after-before)
		}
		e.checkValues()
	})
}

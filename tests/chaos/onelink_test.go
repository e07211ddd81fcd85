//go:build chaos

package chaos

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestOneLinkIsCut cuts the link between the leaders of two groups while transactions on both are in flight. A third
// node reaches both, so every key must stay available at every node, during the cut and after it.
func TestOneLinkIsCut(t *testing.T) {
	t.Run("fast links", func(t *testing.T) { oneLinkIsCut(t, *networkKind, 0) })
	t.Run("slow links", func(t *testing.T) { oneLinkIsCut(t, "proxies", 50*time.Millisecond) })
}

func oneLinkIsCut(t *testing.T, network string, delay time.Duration) {
	r := newRunner(t, clusterOptions{nodes: 3, network: network}, "go test -tags chaos ./tests/chaos -count=1 -v -run TestOneLinkIsCut -chaos.network "+*networkKind)
	allNodes := r.nodesStartingWith(0)
	r.must(r.delay(allNodes, allNodes, delay))
	var firstLeader, secondLeader, secondShard int
	wait.For(t, "two nodes lead shards", func() bool {
		firstLeader = r.cluster.LeaderOf(r.probes[0])
		secondShard = slices.IndexFunc(r.probes, func(key string) bool {
			secondLeader = r.cluster.LeaderOf(key)
			return secondLeader != firstLeader
		})
		return secondShard >= 0
	})
	v := newProbers(r)
	defer v.close()
	for i, rdb := range r.clients.redis {
		v.add("MSET on both groups at "+r.cluster.Nodes[i].Name, func(ctx context.Context, value string) error {
			return rdb.MSet(ctx, r.probes[0], value, r.probes[secondShard], value).Err()
		})
	}
	v.cutAndHeal([]int{firstLeader}, []int{secondLeader}, holdMax)
	r.verify()
}

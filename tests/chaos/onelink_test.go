//go:build chaos

package chaos

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestOneLinkIsCut: the leaders of two groups cannot reach each other, while transactions on both are under way.
// A third node reaches both, so every key must serve at every node, and go on doing so when the link is back.
func TestOneLinkIsCut(t *testing.T) {
	t.Run("fast links", func(t *testing.T) { oneLinkIsCut(t, *networkKind, 0) })
	t.Run("slow links", func(t *testing.T) { oneLinkIsCut(t, "proxies", 50*time.Millisecond) })
}

func oneLinkIsCut(t *testing.T, network string, delay time.Duration) {
	r := newRunner(t, clusterOptions{nodes: 3, network: network}, "go test -tags chaos ./tests/chaos -count=1 -v -run TestOneLinkIsCut -chaos.network "+*networkKind)
	all := r.order(0)
	r.must(r.delay(all, all, delay))
	var a, b, other int
	wait.For(t, "two nodes lead shards", func() bool {
		a = r.cluster.LeaderOf(r.probes[0])
		other = slices.IndexFunc(r.probes, func(key string) bool {
			b = r.cluster.LeaderOf(key)
			return b != a
		})
		return other >= 0
	})
	v := newVisitors(r)
	defer v.leave()
	for i, door := range r.clients.redis {
		v.begin("MSET on both groups at "+r.cluster.Nodes[i].Name, func(ctx context.Context, value string) error {
			return door.MSet(ctx, r.probes[0], value, r.probes[other], value).Err()
		})
	}
	v.cutAndHeal([]int{a}, []int{b}, holdMax)
	r.verify()
}

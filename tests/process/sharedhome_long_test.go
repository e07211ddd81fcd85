//go:build process && long

package process

import (
	"fmt"
	"sync"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// BenchmarkSharedHome measures the CPU time that the group of shard 0 needs to decide a shared transaction. Its node has none
// of the keys, no clients, and no replicas of other nodes' groups. The connections write the same keys, so that their
// transactions are shared, and are too few for bundles.
func BenchmarkSharedHome(b *testing.B) {
	const connections, rounds, decisions = 4, 500, "flotilla_transactions_committed_total"
	c := processes.Bootstrap(b, 3, cluster.Shape{Shards: 128, Groups: 24, Replicas: 1})
	c.SetSetting("balancing", "off")
	home := c.Leader(c.Map().Shards[0].Group)
	var pairs []any
	hasKey := make(map[uint64]bool)
	for i := range 500 {
		key := fmt.Sprint("key", i)
		if _, group := c.Locate(key); !hasKey[group] && c.Leader(group) != home {
			hasKey[group], pairs = true, append(pairs, key, "value")
		}
	}
	for _, groups := range []int{2, 8, 16} {
		b.Run(fmt.Sprint(groups, "-groups"), func(b *testing.B) {
			cpuBefore, countBefore := cpuOf(b, c.Process(home)), c.Metric(home, decisions)
			for b.Loop() {
				var writing sync.WaitGroup
				for i := range connections {
					conn := c.Redis((home + 1 + i%2) % len(c.Nodes))
					writing.Go(func() {
						for range rounds {
							if err := conn.MSet(b.Context(), pairs[:2*groups]...).Err(); err != nil {
								b.Error(err)
								return
							}
						}
					})
				}
				writing.Wait()
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64((cpuOf(b, c.Process(home))-cpuBefore).Microseconds())/(c.Metric(home, decisions)-countBefore), "us/decision")
		})
	}
}

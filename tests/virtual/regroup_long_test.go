//go:build long

package virtual

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestLongFromThreeToTwelveNodesAndBack grows and shrinks a cluster with 100 MB of data. Growing must copy little more
// than the minimum, and no request may fail.
func TestLongFromThreeToTwelveNodesAndBack(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const shards, keys, valueBytes = 256, 5_000, 20_000
		e := newElasticCluster(t, c, shards, keys, valueBytes)
		sentBetweenNodes := func() (bytes int) {
			for _, from := range c.Nodes {
				for _, to := range c.Nodes {
					bytes += c.Net.SentBytes(from.Host, to.Host)
				}
			}
			return bytes
		}
		// In each move, the source sends the shard a second time. The target only compares those bytes with its copy.
		comparedBytes := func() (bytes int) {
			for _, placement := range c.Map().Shards {
				bytes += int(placement.Generation) * keys * valueBytes / shards
			}
			return bytes
		}
		sentBefore, comparedBefore := sentBetweenNodes(), comparedBytes()
		e.growTo(12)
		e.awaitEven(24 /* groups */, 3 /* replicas */)
		const minimumBytes = 3 * keys * valueBytes * 9 / 12
		sentBytes := float64(sentBetweenNodes() - sentBefore)
		copiedBytes := sentBytes - float64(comparedBytes()-comparedBefore)
		t.Logf("the nodes have sent %.2f times the minimum, or %.2f times without the bytes that are only compared",
			sentBytes/minimumBytes, copiedBytes/minimumBytes)
		if copiedBytes > 1.3*minimumBytes {
			t.Error("the nodes copied more than 1.3 times the minimum")
		}
		c.SetSetting("replicas", "5")
		e.awaitEven(24 /* groups */, 5 /* replicas */)
		c.SetSetting("replicas", "3")
		e.awaitEven(24 /* groups */, 3 /* replicas */)
		e.drainTo(3)
		e.awaitEven(24 /* groups */, 3 /* replicas */)
		for i := 3; i < len(e.Nodes); i++ {
			id := e.ID(i)
			c.Kill(i)
			e.changeCluster(&flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RemoveNode{RemoveNode: id}})
		}
		e.awaitEven(3 /* groups */, 3 /* replicas */)
		e.checkValues()
	})
}

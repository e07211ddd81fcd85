//go:build long

package virtual

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestLongFromThreeToTwelveNodesAndBack: 100 MB are copied about once, and no request fails.
func TestLongFromThreeToTwelveNodesAndBack(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const keys, valueBytes = 5_000, 20_000
		e := foundElastic(t, c, 256, keys, valueBytes)
		between := func() (bytes int) {
			for _, from := range c.Nodes {
				for _, to := range c.Nodes {
					bytes += c.Net.Sent(from.Host, to.Host)
				}
			}
			return bytes
		}
		before := between()
		e.growTo(12)
		e.awaitEven(24, 3)
		times := float64(between()-before) / (3 * keys * valueBytes * 9 / 12)
		t.Logf("the nodes have sent %.2f times the least that has to be copied", times)
		if times > 1.3 {
			t.Error("that is too much")
		}
		c.Set("replicas", "5")
		e.awaitEven(24, 5)
		c.Set("replicas", "3")
		e.awaitEven(24, 3)
		e.drainTo(3)
		e.awaitEven(6, 3)
		e.checkValues()
	})
}

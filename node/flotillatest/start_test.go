package flotillatest

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestStartWaitsLittle: in virtual time only timers and messages take time. The rest of a second is for CPU and disk.
func TestStartWaitsLittle(t *testing.T) {
	for nodes, limit := range map[int]time.Duration{1: 400 * time.Millisecond, 3: 750 * time.Millisecond} {
		nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
			c.LeadersRest = false // as in real time
			began := time.Now()
			c.Found(nodes, shape)
			if took := time.Since(began); took > limit {
				t.Errorf("%d nodes are ready after %v, want at most %v", nodes, took, limit)
			}
		})
	}
}

package virtual

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/node"
)

// TestKeysExpireOnTime checks expiry when all clocks start out ahead and are corrected later. A key that was written
// before the correction may expire late, but by no more than the clock offset (docs/reference/faults.md, Clocks).
func TestKeysExpireOnTime(t *testing.T) {
	t.Parallel()
	for _, offset := range []time.Duration{5 * time.Second, 2 * time.Hour} {
		t.Run(offset.String(), func(t *testing.T) {
			t.Parallel()
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				var clockOffset atomic.Int64
				clockOffset.Store(int64(offset))
				c.Adjust = func(_ int, o *node.Options) {
					o.Clock = func() time.Time { return time.Now().Add(time.Duration(clockOffset.Load())) }
				}
				c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 1})
				conn := connTo(c, 0)
				checkExpiry := func(ttl, lateMax time.Duration, meanwhile func()) {
					t.Helper()
					key, sentAt := fmt.Sprint("key", ttl), time.Now()
					if _, err := conn.do("SET", key, 1, "PX", ttl.Milliseconds()); err != nil {
						t.Fatal(err)
					}
					answeredAt := time.Now()
					meanwhile()
					sleepUntil(sentAt.Add(ttl - 10*memnet.Latency))
					if n, err := conn.do("EXISTS", key); n != 1 {
						t.Errorf("a key with a TTL of %v is already gone after %v; error: %v", ttl, time.Since(sentAt), err)
					}
					sleepUntil(answeredAt.Add(ttl + lateMax))
					if n, err := conn.do("EXISTS", key); n != 0 {
						t.Errorf("a key with a TTL of %v still exists after %v; error: %v", ttl, time.Since(sentAt), err)
					}
				}
				correctClocks := func() { clockOffset.Store(0) }
				if offset < time.Minute {
					checkExpiry(2*time.Second, offset, correctClocks)
				} else {
					checkExpiry(2*time.Second, 0 /* lateMax */, func() {})
					correctClocks()
					// Wait until the nodes have learned the corrected clocks from each other's pings. The docs give no
					// figure for this.
					time.Sleep(time.Second)
				}
				checkExpiry(300*time.Millisecond, 0 /* lateMax */, func() {})
			})
		})
	}
}

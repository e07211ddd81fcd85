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

// TestKeysExpireOnTime, also around clocks that were ahead from the start and are put right. A key that
// was written meanwhile is late by no more than the clocks were off: docs/faults.md, Clocks.
func TestKeysExpireOnTime(t *testing.T) {
	t.Parallel()
	for _, off := range []time.Duration{5 * time.Second, 2 * time.Hour} {
		t.Run(off.String(), func(t *testing.T) {
			t.Parallel()
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				var ahead atomic.Int64
				ahead.Store(int64(off))
				c.Adjust = func(_ int, o *node.Options) {
					o.Clock = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
				}
				c.Found(nodes, cluster.Shape{Shards: shards, Groups: 1})
				door := connTo(c, 0)
				expires := func(ttl, late time.Duration, meanwhile func()) {
					t.Helper()
					key, asked := fmt.Sprint("key", ttl), time.Now()
					if _, err := door.do("SET", key, 1, "PX", ttl.Milliseconds()); err != nil {
						t.Fatal(err)
					}
					answered := time.Now()
					meanwhile()
					sleepUntil(asked.Add(ttl - 10*memnet.Latency))
					if n, err := door.do("EXISTS", key); n != 1 {
						t.Errorf("a key with a TTL of %v is gone after %v: %v", ttl, time.Since(asked), err)
					}
					sleepUntil(answered.Add(ttl + late))
					if n, err := door.do("EXISTS", key); n != 0 {
						t.Errorf("a key with a TTL of %v is there after %v: %v", ttl, time.Since(asked), err)
					}
				}
				putRight := func() { ahead.Store(0) }
				if off < time.Minute {
					expires(2*time.Second, off, putRight)
				} else {
					expires(2*time.Second, 0, func() {})
					putRight()
					time.Sleep(time.Second) // the docs give no figure; nodes learn of each other's clocks from pings
				}
				expires(300*time.Millisecond, 0, func() {})
			})
		})
	}
}

package virtual

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestStarvedNodesKeepLeadersAndConnections repeatedly stalls all traffic between nodes under load, for longer than an
// election timeout. The nodes must adapt, so that further stalls cause no elections and no new connections.
func TestStarvedNodesKeepLeadersAndConnections(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Groups: 2})
		redis := connTo(c, 0)
		stallTraffic := func(times int) {
			for i := range times {
				c.Isolate(0)
				c.Isolate(1)
				time.AfterFunc(700*time.Millisecond+rand.N(500*time.Millisecond), c.Heal)
				pause := time.After(1500 * time.Millisecond)
				redis.do("SET", fmt.Sprint("key:", i), i) // may fail
				<-pause
			}
		}
		snapshot := func() (terms map[uint64]int64, connections int) {
			terms = make(map[uint64]int64)
			for _, g := range c.Status().Groups {
				terms[g.Id] = g.Term
			}
			for i := range c.Nodes {
				connections += c.Net.ConnectionCount(c.GRPC(i))
			}
			return terms, connections
		}
		stallTraffic(4)
		c.Settle()
		for i := range 16 {
			if _, err := redis.do("SET", fmt.Sprint("key:", i), i); err != nil {
				t.Fatal(err)
			}
		}
		stallTraffic(2)
		terms, connections := snapshot()
		stallTraffic(12)
		if nowTerms, nowConnections := snapshot(); !maps.Equal(terms, nowTerms) || nowConnections > connections {
			t.Errorf("the terms went from %v to %v, and there were %d new connections; want no change", terms, nowTerms, nowConnections-connections)
		}
	})
}

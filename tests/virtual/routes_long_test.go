//go:build long

package virtual

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// Most nodes have no replica of most groups, and a client listens to only some nodes. One client is silent, one writes all
// the time, and one reaches the cluster through a forwarded port, whose node is spared.
func TestLongRoutesInALargerCluster(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const size, shardCount, forwardedNode = 8, 16, 0
		c.Bootstrap(size, cluster.Shape{Shards: shardCount, Groups: 8})
		tunnel := &client.GRPCDialer{Options: []grpc.DialOption{grpc.WithContextDialer(c.ForwardingDialer(forwardedNode, nodetest.DialRefused))}}
		busy, forwarded := c.Client(), clientWith(t, c, client.Options{Servers: []string{nodetest.ForwardedAddr}, Dialer: tunnel})
		a := newRouteAudit(t, c, followRoutes(t, c.Client(), routesLagMax), followRoutes(t, busy, routesLagMax), followRoutes(t, forwarded, routesLagMax))
		var load sync.WaitGroup
		t.Cleanup(load.Wait)
		for _, key := range a.keys {
			load.Go(func() {
				for t.Context().Err() == nil {
					ctx, cancel := context.WithTimeout(t.Context(), faultDuration)
					_, _ = busy.Put(ctx, key, nil) // Only the effect on the routes matters.
					cancel()
					time.Sleep(5 * callInterval)
				}
			})
		}
		for _, victim := range rand.Perm(size) {
			switch {
			case victim == forwardedNode:
				a.after("a shard moves", func() { a.move(rand.N(shardCount)) })
			case victim%2 == 0:
				a.after("a node is killed", func() { c.Kill(victim) })
				a.after("it starts again", func() { c.Start(victim) })
			default:
				a.after("a node freezes", func() { a.freeze(victim) })
				a.after("a shard moves meanwhile", func() { a.move(rand.N(shardCount)) })
				a.after("it thaws", a.thaw)
			}
			for range 100 {
				time.Sleep(truthInterval)
				a.check("while the leaders are balanced")
			}
		}
	})
}

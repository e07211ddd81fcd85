package virtual

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// clusterClient returns a go-redis client that refreshes its slot map only after a MOVED.
func clusterClient(c *nodetest.Cluster) *redis.ClusterClient {
	return redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{c.FinderAddr(0), c.FinderAddr(1)}, DialerRetries: 1,
		ClusterStateReloadInterval: time.Hour,
		MaintNotificationsConfig:   goredis.NoMaintenanceNotifications(),
		Dialer:                     func(ctx context.Context, network, addr string) (net.Conn, error) { return c.Dial(ctx, network, addr) }})
}

// moveToAnotherLeader moves the shard of a key until another node leads it, and returns the former leader.
func moveToAnotherLeader(c *nodetest.Cluster, key string) (oldLeader int) {
	oldLeader = c.LeaderOf(key)
	for c.LeaderOf(key) == oldLeader {
		c.MoveShardOf(key)
	}
	return oldLeader
}

// The client sends only pipelines, which neither begin nor end with the key that has moved.
func TestAHintKeepsAPipelineInOrder(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const key, forwarded = "key0", `flotilla_redis_forwarded_commands_total{port="finder"}`
		c.Bootstrap(3, cluster.Shape{Groups: 3, Hash: "slots"})
		ctx, r := t.Context(), clusterClient(c)
		defer r.Close()
		mustSucceed(t, r.Set(ctx, key, 0, 0).Err())
		oldLeader := moveToAnotherLeader(c, key)
		unmoved := "unmoved"
		for c.LeaderOf(unmoved) != oldLeader {
			unmoved += "x"
		}
		count := int64(0)
		sendFor := func(duration time.Duration) {
			// The pipeline is larger than the buffers of the client and of the node, so it arrives in several pieces.
			for began := time.Now(); time.Since(began) < duration; time.Sleep(400 * time.Millisecond) {
				p := r.Pipeline()
				var increments []*redis.IntCmd
				for range 40 {
					p.Set(ctx, unmoved, strings.Repeat("v", 1000), 0)
					increments = append(increments, p.Incr(ctx, key))
				}
				p.Get(ctx, unmoved)
				_, err := p.Exec(ctx)
				mustSucceed(t, err)
				for _, increment := range increments {
					if count++; increment.Val() != count {
						t.Fatalf("increment %d has returned %d", count, increment.Val())
					}
				}
			}
		}
		sendFor(10 * time.Second)
		before := c.Metric(oldLeader, forwarded)
		sendFor(time.Second)
		if after := c.Metric(oldLeader, forwarded); before == 0 || after != before {
			t.Errorf("%v commands were forwarded in ten seconds and %v in the next, want some and none", before, after-before)
		}
	})
}

// A client would never see a MOVED whose reply is suppressed, so its write would be lost.
func TestNoHintGoesToAMutedClient(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const writes = 60
		c.Bootstrap(3, cluster.Shape{Groups: 3, Hash: "slots"})
		nc, err := c.Dial(t.Context(), "tcp", c.FinderAddr((c.LeaderOf("b")+1)%3))
		mustSucceed(t, err)
		defer nc.Close()
		fmt.Fprint(nc, "CLIENT REPLY OFF\r\n")
		for range writes {
			fmt.Fprint(nc, "INCR b\r\n")
			time.Sleep(100 * time.Millisecond)
		}
		if item, err := c.Client().Get(t.Context(), "b"); string(item.Value) != fmt.Sprint(writes) {
			t.Errorf("the value is %q (%v), want %d", item.Value, err, writes)
		}
	})
}

// After a move, the new leader of a key loses its link to the third node. It then lends its slots to the old leader, which
// sees no failure and may redirect them back. The leader notices the cut before or just after the client gets its hint.
func TestACutLinkCausesNoLoopOfRedirects(t *testing.T) {
	t.Parallel()
	for _, cutAfter := range []time.Duration{2 * time.Second, 3300 * time.Millisecond} {
		t.Run(cutAfter.String(), func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				const key = "key0"
				c.Bootstrap(3, cluster.Shape{Groups: 3, Hash: "slots"})
				r := clusterClient(c)
				defer r.Close()
				mustSucceed(t, r.Set(t.Context(), key, 0, 0).Err())
				oldLeader := moveToAnotherLeader(c, key)
				leader := c.LeaderOf(key)
				third := 3 - oldLeader - leader
				var callers sync.WaitGroup
				for caller := range 3 {
					callers.Go(func() {
						for began := time.Now(); time.Since(began) < cutAfter+4*time.Second; time.Sleep(50 * time.Millisecond) {
							if err := r.Get(t.Context(), fmt.Sprintf("{%s}%d", key, caller)).Err(); err != redis.Nil {
								t.Errorf("%v after the move: %v", time.Since(began), err)
								return
							}
						}
					})
				}
				time.Sleep(cutAfter)
				c.Net.Cut(c.Nodes[leader].Host, c.Nodes[third].Host)
				c.Net.Cut(c.Nodes[third].Host, c.Nodes[leader].Host)
				callers.Wait()
			})
		})
	}
}

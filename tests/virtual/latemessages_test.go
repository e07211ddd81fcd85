package virtual

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestAFormerLeaderKeepsTheOrderOfMessages cuts a leader off before it learns of a commit. The next leader answers the
// client's retry. When the first one is back, its message must be dropped if it was overtaken, and delivered otherwise.
func TestAFormerLeaderKeepsTheOrderOfMessages(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		zones := []string{"a", "b", "c"}
		addInZones(c, zones...)
		c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 1})
		ctx, leader := t.Context(), c.LeaderOf("counter")
		follower := (leader + 1) % nodes
		subscription, err := clientAt(t, c, "10.2.0.1", client.Options{PreferZone: zones[follower]}).Subscribe(ctx, "busy", "quiet")
		mustSucceed(t, err)
		publisher := goredis.DialNode(t, c.Cluster.Cluster, follower)
		mustSucceed(t, publisher.Incr(ctx, "counter").Err())

		// The request reaches the leader after one delay, and the followers' responses would after two.
		const delay = 40 * time.Millisecond
		for _, n := range c.Nodes {
			c.Net.SetDelay(n.Host, c.Nodes[leader].Host, delay)
		}
		time.AfterFunc(delay*3/2, func() { c.Unplug(leader) })
		multi := publisher.TxPipeline()
		multi.Incr(ctx, "counter")
		multi.Publish(ctx, "busy", "first")
		multi.Publish(ctx, "quiet", "first")
		_, err = multi.Exec(ctx)
		mustSucceed(t, err)
		_, err = connTo(c, follower).do("PUBLISH busy second")
		mustSucceed(t, err)
		wantNext(t, subscription, "busy second")

		time.Sleep(5 * time.Second) // The follower drops and counts its own message for the old leader.
		droppedBefore := c.Metric(follower, "flotilla_pubsub_dropped_total")
		c.Heal()
		wantNext(t, subscription, "quiet first")
		wantNext(t, subscription, "deadline exceeded")
		if dropped := c.Metric(follower, "flotilla_pubsub_dropped_total") - droppedBefore; dropped != 1 {
			t.Errorf("the subscriber's node has counted %v dropped messages, want 1", dropped)
		}
		if got, err := connTo(c, follower).do("GET counter"); fmt.Sprint(got) != "2" {
			t.Errorf("the counter is %v (error %v) after two increments", got, err)
		}
	})
}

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

// slowCommit is a transaction that publishes "first" on the channels "busy" and "quiet". Its leader has sent the entry
// to the followers, whose responses are still under way.
type slowCommit struct {
	leader, follower int
	// subscription receives both channels at the follower.
	subscription *client.Subscription
	// ended receives the transaction's error.
	ended chan error
}

// beginSlowCommit starts a cluster with one group, and a slowCommit. All traffic to the leader takes the given time.
func beginSlowCommit(t *testing.T, c *nodetest.Cluster, delay time.Duration) slowCommit {
	addInZones(c, "a", "b", "c")
	c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 1})
	s := slowCommit{leader: c.LeaderOf("counter"), ended: make(chan error, 1)}
	s.follower = (s.leader + 1) % nodes
	kv := clientAt(t, c, "10.2.0.1", client.Options{PreferZone: []string{"a", "b", "c"}[s.follower]})
	var err error
	s.subscription, err = kv.Subscribe(t.Context(), "busy", "quiet")
	mustSucceed(t, err)
	publisher := goredis.DialNode(t, c.Cluster.Cluster, s.follower)
	mustSucceed(t, publisher.Incr(t.Context(), "counter").Err())

	for _, n := range c.Nodes {
		c.Net.SetDelay(n.Host, c.Nodes[s.leader].Host, delay)
	}
	go func() {
		multi := publisher.TxPipeline()
		multi.Incr(t.Context(), "counter")
		multi.Publish(t.Context(), "busy", "first")
		multi.Publish(t.Context(), "quiet", "first")
		_, err := multi.Exec(t.Context())
		s.ended <- err
	}()
	time.Sleep(delay * 3 / 2)
	return s
}

// TestAFormerLeaderKeepsTheOrderOfMessages cuts a leader off before it learns of a commit. The next leader answers the
// client's retry. When the first one is back, its message must be dropped if it was overtaken, and delivered otherwise.
func TestAFormerLeaderKeepsTheOrderOfMessages(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		s := beginSlowCommit(t, c, 40*time.Millisecond)
		c.Unplug(s.leader)
		mustSucceed(t, <-s.ended)
		_, err := connTo(c, s.follower).do("PUBLISH busy second")
		mustSucceed(t, err)
		wantNext(t, s.subscription, "busy second")

		time.Sleep(5 * time.Second) // The follower drops and counts its own message for the old leader.
		droppedBefore := c.Metric(s.follower, "flotilla_pubsub_dropped_total")
		c.Heal()
		wantNext(t, s.subscription, "quiet first")
		wantNext(t, s.subscription, "deadline exceeded")
		if dropped := c.Metric(s.follower, "flotilla_pubsub_dropped_total") - droppedBefore; dropped != 1 {
			t.Errorf("the subscriber's node has counted %v dropped messages, want 1", dropped)
		}
		if got, err := connTo(c, s.follower).do("GET counter"); fmt.Sprint(got) != "2" {
			t.Errorf("the counter is %v (error %v) after two increments", got, err)
		}
	})
}

// TestASlowCommitLosesNoMessage checks that a leader that stays in office delivers the messages of a slow commit, even
// if another client has published on the same channel meanwhile.
func TestASlowCommitLosesNoMessage(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		s := beginSlowCommit(t, c, 280*time.Millisecond)
		mustSucceed(t, connTo(c, s.follower).send("PUBLISH busy other"))
		mustSucceed(t, <-s.ended)
		wantNext(t, s.subscription, "busy other")
		wantNext(t, s.subscription, "busy first")
		wantNext(t, s.subscription, "quiet first")
	})
}

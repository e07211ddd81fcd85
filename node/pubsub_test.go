package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestPublishAtAnyNode checks that messages reach the subscribers at all nodes, including a
// restarted one.
func TestPublishAtAnyNode(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		subscribe := func(n testNode) *redis.PubSub {
			t.Helper()
			s := n.redis().Subscribe(t.Context(), "news")
			if _, err := s.Receive(t.Context()); err != nil {
				t.Fatal(err)
			}
			return s
		}
		subscribers := make([]*redis.PubSub, len(nodes))
		for i, n := range nodes {
			subscribers[i] = subscribe(n)
		}
		receive := func(want string) {
			t.Helper()
			for i, s := range subscribers {
				m, err := s.ReceiveMessage(t.Context())
				for err == nil && m.Payload == "count" {
					m, err = s.ReceiveMessage(t.Context())
				}
				if err != nil || m.Payload != want {
					t.Errorf("the subscriber at node %d got %v (%v), want %s", i+1, m, err, want)
				}
			}
		}
		for i, n := range nodes {
			publisher := n.redis()
			wait.For(t, "all subscribers are counted", func() bool { return publisher.Publish(t.Context(), "news", "count").Val() == 3 })
			publisher.Publish(t.Context(), "news", i)
			receive(fmt.Sprint(i))
		}
		nodes[1].stop()
		publisher := nodes[0].redis()
		publisher.Publish(t.Context(), "news", "lost")
		wait.For(t, "the others are still counted", func() bool { return publisher.Publish(t.Context(), "news", "count").Val() == 2 })
		for _, i := range []int{0, 2} {
			for m := new(redis.Message); m.Payload != "lost"; {
				var err error
				m, err = subscribers[i].ReceiveMessage(t.Context())
				if err != nil {
					t.Fatal(err)
				}
			}
		}
		// Messages for an unreachable node are kept this long (docs/reference/redis.md). Wait until they are dropped.
		time.Sleep(2 * time.Second)
		nodes[1] = cl.start(1)
		cl.WaitReady(1)
		subscribers[1] = subscribe(nodes[1])
		wait.For(t, "publishers reach the restarted node", func() bool {
			return publisher.Publish(t.Context(), "news", "count").Val() == 3 && publisher.PubSubNumSub(t.Context(), "news").Val()["news"] == 3
		})
		publisher.Publish(t.Context(), "news", "after it")
		receive("after it")
	})
}

// TestAMessageAfterSubscribeArrives checks delivery when the publisher's node has just
// learned that the channel has no subscribers, and the news of the subscription is delayed.
func TestAMessageAfterSubscribeArrives(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		time.Sleep(2 * time.Second)
		publisher := nodes[0].redis()
		succeed(publisher.SPublish(t.Context(), "news", "nobody").Result())(t)
		cl.Net.SetDelay(cl.Nodes[1].Host, cl.Nodes[0].Host, 100*time.Millisecond)
		s := nodes[1].redis().SSubscribe(t.Context(), "news")
		defer s.Close()
		succeed(s.Receive(t.Context()))(t)
		if n := succeed(publisher.SPublish(t.Context(), "news", "x").Result())(t); n != 1 {
			t.Errorf("the message has %d receivers, want 1", n)
		}
	})
}

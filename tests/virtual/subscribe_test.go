package virtual

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// wantNext checks the next result of a subscription. want is either "pattern channel payload" or a part of an error
// message.
func wantNext(t *testing.T, s *client.Subscription, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 7*time.Second)
	defer cancel()
	m, err := s.Next(ctx)
	got := strings.TrimSpace(fmt.Sprintf("%s %s %s", m.Pattern, m.Channel, m.Payload))
	hasWrongMessage := err == nil && got != want
	hasWrongError := err != nil && !strings.Contains(err.Error(), want)
	if hasWrongMessage || hasWrongError {
		t.Fatalf("Next returned %.80q (error %v), want %q", got, err, want)
	}
}

// TestGoAndRedisClientsShareChannels checks that a Go subscription receives the messages of Redis clients, from the
// moment that Subscribe returns until Close.
func TestGoAndRedisClientsShareChannels(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 2})
		kv, ctx := c.Client(), t.Context()
		publish := func(node int, want string) {
			t.Helper()
			if got, err := connTo(c, node).do("PUBLISH", "news", fmt.Sprint(node)); fmt.Sprint(got) != want {
				t.Fatalf("PUBLISH at node %d returned %v (error %v), want %s", node, got, err, want)
			}
		}
		for i := range nodes {
			publish(i, "0") // each node has now learned that the others have no subscribers, and drops such messages
		}
		news, err := kv.Subscribe(ctx, "news", "sport", "news")
		mustSucceed(t, err)
		for i := range nodes {
			publish(i, "1")
			wantNext(t, news, fmt.Sprint("news ", i))
		}

		patterns, err := kv.SubscribePatterns(ctx, "*", "__keyevent@0__:*")
		mustSucceed(t, err)
		_, err = connTo(c, 0).do("SUBSCRIBE", "sport")
		mustSucceed(t, err)
		if n, err := kv.Publish(ctx, "sport", []byte("goal")); n != 3 || err != nil {
			t.Errorf("Publish returned %d (error %v), want 3 receivers", n, err)
		}
		wantNext(t, news, "sport goal")
		wantNext(t, patterns, "* sport goal")
		_, err = kv.Put(ctx, "session", nil, client.TTL(callInterval))
		mustSucceed(t, err)
		wantNext(t, patterns, "__keyevent@0__:* __keyevent@0__:expired session")
		wantNext(t, patterns, "deadline exceeded") // an idle subscription must not report a gap

		news.Close()
		kv.Close()
		wantNext(t, news, client.ErrClosed.Error())
		wantNext(t, patterns, client.ErrClosed.Error())
		time.Sleep(callInterval)
		publish(1, "0")
		for _, channels := range [][]string{nil, {strings.Repeat("x", 1<<20+1)}} {
			if _, err := c.Client().Subscribe(ctx, channels...); !errors.Is(err, client.ErrInvalid) {
				t.Errorf("Subscribe to %d channels returned %v, want ErrInvalid", len(channels), err)
			}
		}
	})
}

// TestASubscriptionOutlastsItsNode checks that a subscription whose node fails reports the gap once, and then receives
// all later messages.
func TestASubscriptionOutlastsItsNode(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		addInZones(c, "a", "b", "c")
		c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 2})
		c.WaitForPreferredLeaders = false
		kv := clientAt(t, c, "10.2.0.1", client.Options{PreferZone: "a"})
		for _, f := range []struct{ inject, undo func() }{
			{func() { c.Kill(0) }, func() { c.Start(0) }},
			{func() { c.Unplug(0); c.Net.Cut(c.Nodes[0].Host, "10.2.0.1") }, c.Heal},
		} {
			s, err := kv.Subscribe(t.Context(), "news")
			mustSucceed(t, err)
			f.inject()
			wantNext(t, s, client.ErrMissed.Error())
			publisher := connTo(c, 1)
			for i := range 3 {
				_, err := publisher.do("PUBLISH", "news", strconv.Itoa(i))
				mustSucceed(t, err)
				wantNext(t, s, fmt.Sprint("news ", i))
			}
			s.Close()
			f.undo()
			c.Settle()
		}
	})
}

// TestASlowSubscriberMissesMessages checks that a node buffers a limited number of messages, and that a subscriber is
// told when it has missed some.
func TestASlowSubscriberMissesMessages(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 1})
		s, err := c.Client().Subscribe(t.Context(), "news")
		mustSucceed(t, err)
		publisher, large := goredis.DialNode(t, c.Cluster.Cluster, 0), strings.Repeat("x", 1<<20)
		const published = 48
		for range published {
			mustSucceed(t, publisher.Publish(t.Context(), "news", large).Err())
		}
		for got := 0; !errors.Is(err, client.ErrMissed); got++ {
			if _, err = s.Next(t.Context()); got == published-1 {
				t.Fatalf("the node has buffered all messages: %v", err)
			}
		}
		mustSucceed(t, publisher.Publish(t.Context(), "news", "again").Err())
		wantNext(t, s, "news again")
		if n := c.Metric(0, "flotilla_pubsub_slow_subscribers_total"); n != 1 {
			t.Errorf("the metric counts %v slow subscribers, want 1", n)
		}
	})
}

// TestADenialCountsOnlyIfNoNodeAccepts checks that Subscribe tries other nodes after a denial, because some nodes may
// not know the user yet.
func TestADenialCountsOnlyIfNoNodeAccepts(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 1})
		wantFailsOnlyIfAllRefuse(t, c, status.Error(codes.PermissionDenied, "NOPERM no such user"), client.ErrDenied)
	})
}

// wantFailsOnlyIfAllRefuse checks that Subscribe fails only if all nodes respond with nodeErr. Subscribe must then
// return wantErr.
func wantFailsOnlyIfAllRefuse(t *testing.T, c *nodetest.Cluster, nodeErr, wantErr error) {
	var refusalsLeft atomic.Int64 // the number of further calls to refuse
	kv := clientAt(t, c, "10.2.0.1", client.Options{}, grpc.WithStreamInterceptor(func(ctx context.Context,
		d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if method == flotillav1.Channels_Subscribe_FullMethodName && refusalsLeft.Add(-1) >= 0 {
			return nil, nodeErr
		}
		return open(ctx, d, cc, method, options...)
	}))
	wait.For(t, "the client knows all nodes", func() bool { return kv.Map() != nil && len(kv.Map().Nodes) == nodes })
	for n, expectedErr := range map[int64]error{nodes - 1: nil, nodes: wantErr} {
		refusalsLeft.Store(n)
		if _, err := kv.Subscribe(t.Context(), "news"); !errors.Is(err, expectedErr) {
			t.Errorf("with %d nodes that refuse: %v, want %v", n, err, expectedErr)
		}
	}
}

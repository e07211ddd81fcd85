package pubsub

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/glob"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// TestBitsAreThoseOfTheProtocol pins the interest bits, because nodes of different releases must agree on them.
func TestBitsAreThoseOfTheProtocol(t *testing.T) {
	got := []uint32{bitOf(Channels, []byte("news")), bitOf(ShardChannels, []byte("news")), bitOf(Patterns, []byte("news*"))}
	if want := []uint32{15967, 4557, 66638}; !slices.Equal(got, want) {
		t.Errorf("the bits are %v, want %v", got, want)
	}
}

func TestAPatternsInterestCoversEveryMatchingChannel(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	text := func(letters string) []byte {
		b := slices.Repeat([]byte("x"), r.IntN(2)*(prefixBytesMax-2))
		for range r.IntN(5) {
			b = append(b, letters[r.IntN(len(letters))])
		}
		return b
	}
	for range 20_000 {
		pattern, channel := text(`aab*?[]\`), text("aab*")
		var i interest
		i.flip(bitOf(Patterns, pattern))
		if glob.Match(pattern, channel) && !i.wants(newOutgoing(&flotillav1.Publication{Channel: channel})) {
			t.Fatalf("the pattern %q matches the channel %q, but its interest excludes that channel", pattern, channel)
		}
	}
}

// tap intercepts the Publish streams to a node.
type tap struct {
	service
	// delay is added to each reply.
	delay time.Duration
	// dropReplies drops all replies.
	dropReplies       atomic.Bool
	batches, messages atomic.Int64
}

type tappedStream struct {
	flotillav1.PubSub_PublishServer
	*tap
}

func (t *tap) Publish(stream flotillav1.PubSub_PublishServer) error {
	return t.service.Publish(tappedStream{stream, t})
}

func (s tappedStream) Recv() (*flotillav1.PublishBatch, error) {
	batch, err := s.PubSub_PublishServer.Recv()
	if err == nil {
		s.batches.Add(1)
		s.messages.Add(int64(len(batch.Messages)))
	}
	return batch, err
}

func (s tappedStream) Send(r *flotillav1.PublishReply) error {
	time.Sleep(s.delay)
	if s.dropReplies.Load() {
		return nil
	}
	return s.PubSub_PublishServer.Send(r)
}

// restartWithTap restarts a node with a tap, and waits until the leases of its previous process have expired.
func (w *world) restartWithTap(n *testNode, t *tap) *tap {
	n.stop()
	w.start(n, func(s *grpc.Server) {
		t.hub = n.Hub
		flotillav1.RegisterPubSubServer(s, t)
	})
	time.Sleep(grantTime)
	return t
}

func TestMessagesGoOnlyToNodesWithSubscribers(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		local, remote := w.nodes[0], w.nodes[1]
		remoteTap := w.restartWithTap(remote, new(tap))
		box := new(mailbox)
		remote.Subscribe(Channels, "news", box)
		remote.Subscribe(ShardChannels, "orders", box)
		remote.Subscribe(Patterns, "user:7:*", box)
		publish := func(space Space, channel string, want int) {
			t.Helper()
			before := remoteTap.messages.Load()
			receivers := local.publish(space, channel, "x")
			if sent := remoteTap.messages.Load() - before; receivers != want || sent != int64(want) {
				t.Fatalf("%s: %d receivers, and %d messages sent to the node; want %d of each", channel, receivers, sent, want)
			}
		}
		for _, pause := range []time.Duration{0, 10 * leaseTime} {
			time.Sleep(pause)
			publish(Channels, "orders", 0)
			publish(ShardChannels, "orders", 1)
			publish(Channels, "news", 1)
			publish(ShardChannels, "news", 0)
			publish(Channels, "user:7:mail", 1)
			publish(Channels, "user:8:mail", 0)
			publish(ShardChannels, "user:7:mail", 0)
		}
		remote.Unsubscribe(Channels, "news", box)
		time.Sleep(leaseTime)
		publish(Channels, "other", 0)
		before := remoteTap.batches.Load()
		for range 300 {
			publish(Channels, "news", 0)
			time.Sleep(10 * time.Millisecond)
		}
		if n := remoteTap.batches.Load() - before; n > 5 {
			t.Errorf("%d batches in three seconds, want at most 5 lease renewals", n)
		}
		before = remoteTap.batches.Load()
		time.Sleep(time.Minute)
		if remoteTap.batches.Load() > before+1 {
			t.Error("an idle node renews its lease")
		}
		if local.Stats().Dropped != 0 {
			t.Errorf("messages were dropped: %+v", local.Stats())
		}
	})
}

// TestNoMessageAfterASubscriptionIsLost subscribes at random points of a lease, while updates of subscriptions
// reach the publishers with a delay.
func TestNoMessageAfterASubscriptionIsLost(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		const delay = 20 * time.Millisecond
		w := newWorld(t, 3)
		remote := w.nodes[2]
		w.restartWithTap(remote, &tap{delay: delay})
		var clients sync.WaitGroup
		for client := range 4 {
			clients.Go(func() {
				r, box := rand.New(rand.NewPCG(uint64(client), 1)), new(mailbox)
				for range 100 {
					time.Sleep(time.Duration(r.IntN(3)*r.IntN(1500)) * time.Millisecond)
					channel, start := fmt.Sprint("c", r.IntN(3)), time.Now()
					remote.Subscribe(Channels, channel, box)
					if elapsed := time.Since(start); elapsed > 10*delay {
						t.Errorf("a subscription took %v, want at most 10 times the delay", elapsed)
					}
					payload := fmt.Sprint(r.Int())
					w.nodes[r.IntN(2)].publish(Channels, channel, payload)
					if !slices.Contains(box.take(), channel+"="+payload) {
						t.Errorf("a message on %s was lost", channel)
					}
					remote.Unsubscribe(Channels, channel, box)
				}
			})
		}
		clients.Wait()
	})
}

// TestASubscriptionOutwaitsLeases checks that Subscribe waits for a lease to expire if it cannot notify the node that
// holds the lease. That node may be unreachable, may have ended its stream, or may have got the lease before this node
// restarted.
func TestASubscriptionOutwaitsLeases(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 2)
		local, remote := w.nodes[0], w.nodes[1]
		remoteTap := w.restartWithTap(remote, new(tap))
		subscribe := func(channel string, want time.Duration) {
			t.Helper()
			start := time.Now()
			remote.Subscribe(Channels, channel, new(mailbox))
			if elapsed := time.Since(start); (elapsed - want).Abs() > 10*time.Millisecond {
				t.Errorf("%s: a subscription took %v, want %v", channel, elapsed, want)
			}
		}
		subscribe("no publisher", 0)
		local.publish(Channels, "other", "x")
		remoteTap.dropReplies.Store(true)
		subscribe("deaf", grantTime)
		if len(local.interestedPeers([]keyspace.Message{{Channel: []byte("deaf")}})) == 0 {
			t.Error("the publisher still skips the node after its lease has expired")
		}
		// Publishing requests a new lease.
		local.publish(Channels, "deaf", "x")
		local.stop()
		subscribe("ended", grantTime-responseTimeout)
		subscribe("long ended", 0)
		remote.stop()
		w.start(remote, nil)
		subscribe("restarted", grantTime)
	})
}

// TestProgramsAskOnlyNodesWithSubscribers covers scripts and transactions that use the reply of PUBLISH. It checks that
// only interested nodes are asked for their number of receivers.
func TestProgramsAskOnlyNodesWithSubscribers(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		w := newWorld(t, 3)
		local := w.nodes[0]
		w.nodes[1].Subscribe(Patterns, "n*", new(mailbox))
		local.publish(Channels, "news", "x")
		messages := []keyspace.Message{{Channel: []byte("other")}, {Channel: []byte("news")}}
		if peers := local.interestedPeers(messages); len(peers) != 1 || peers[0].node != 2 {
			t.Errorf("%d nodes are asked, want only node 2", len(peers))
		}
		if got := local.Receivers(messages); !slices.Equal(got, []int{0, 1}) {
			t.Errorf("the receivers are %v, want [0 1]", got)
		}
	})
}
